"""On-demand lookup: a packet that needs an unknown endpoint is paused while the agent fetches that endpoint.

    RESOLVE                      needs the owner of the address in an ARP or ND request
    SERVICE                      needs the live backends of the service
    EGRESS_RULES, INGRESS_RULES  need the security groups of the remote endpoint
    NEIGHBOUR                    needs the MAC of the next hop
    L2                           needs the host of the destination MAC

    the table --> ASK: a meter, then the agent holds the packet --the flows are installed--> the table again

Rule 1: a packet causes at most one lookup in a table. If no endpoint has the address or MAC, the packet then
matches the same flows as in a network without on-demand lookup.
Rule 2: security groups evaluate no packet whose remote side may be an unknown endpoint, because a rule may
deny that endpoint's group.

All backends of a service are looked up together, because a packet that looked up only its own backend might
already be translated to a dead one. Until then, unknown backends count as alive, so evicting them flushes no
connection. Open vSwitch 3.1 ignores the meter of a pausing action, so the flow has a meter of its own.
"""

from collections.abc import Iterable, Iterator
from functools import cache

from plait.apps.security_groups import remote_address_match
from plait.apps.service_connections import client_vnis
from plait.features.on_demand.priorities import (
    InAsk,
    InChainEnd,
    InEgressRules,
    InIngressRules,
    InL2,
    InNeighbour,
    InResolve,
    InService,
)
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import link_local_address, mac_number, prefix_match
from plait.flows.flow import Flow, Meter
from plait.flows.matches import ARP_REQUEST, IP_TYPES, SOLICITATION, UNICAST, Fields, next_hop_is, request_for
from plait.flows.pipeline import Table
from plait.flows.punt import HINTS_METER, METERS_OF_FIRST_PACKETS, Punt, punt
from plait.flows.registers import (
    DOMAIN,
    FROM_TUNNEL,
    LOOKED_UP,
    LOOKED_UP_RECEIVER,
    LOOKED_UP_SENDER,
    LOOKUP,
    NAT_ZONE,
    NETWORK,
    Register,
)
from plait.model.entities import Network
from plait.model.networks.lookups import LookupKind
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.lens import Lens
from plait.wire.internet import ETH_EXPERIMENTAL
from plait.wire.openflow.actions import apply, controller, instructions, meter, resubmit
from plait.wire.openflow.oxm import match

_RULE_TABLES = (Table.EGRESS_RULES, Table.INGRESS_RULES)
_LOOKUP_PRIORITIES = {
    Table.CHAIN_END: InChainEnd.LOOKUP,
    Table.RESOLVE: InResolve.LOOKUP,
    Table.SERVICE: InService.LOOKUP,
    Table.EGRESS_RULES: InEgressRules.LOOKUP,
    Table.NEIGHBOUR: InNeighbour.LOOKUP,
    Table.L2: InL2.LOOKUP,
    Table.INGRESS_RULES: InIngressRules.LOOKUP,
}
"""The priority of the lookup flows in each table.

They are below the flows of known endpoints, but above all security group rules and the flows of a service.
Later fragments, which no rule evaluates, are paused too, because Open vSwitch's conntrack reassembles only
fragments that took the same path.
"""
_SKIP_PRIORITIES = {
    Table.RESOLVE: InResolve.SKIP_LOOKUP,
    Table.EGRESS_RULES: InEgressRules.SKIP_LOOKUP,
    Table.NEIGHBOUR: InNeighbour.SKIP_LOOKUP,
    Table.L2: InL2.SKIP_LOOKUP,
    Table.INGRESS_RULES: InIngressRules.SKIP_LOOKUP,
}
_LINK_LOCAL = "fe80::/64"

HINT_HEADER = bytes(12) + ETH_EXPERIMENTAL.to_bytes(2, "big")
"""The Ethernet header of a hint: a frame that tells another host to look up a sender early (`waiting.py`).

Endpoints can't send a hint, because no endpoint has the MAC 0.
"""
_HINT_MAX_BYTES = 128

PAUSE_FOR_LOOKUP = apply(controller(userdata=bytes((Punt.ASK,)), pause=True))
"""The instruction that pauses a packet in the pipeline, and sends it to the agent for a lookup.

A meter instruction must precede it, because Open vSwitch 3.1 ignores the meter of a pausing `controller`
action.
"""


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows and meters that pause packets in ASK, and that send other hosts' hints to the agent.

    A hint names an endpoint whose packets are about to arrive, so that the agent can look it up early. Only a
    host that uses on-demand lookup for some network has these flows.
    """
    if not lens.asks_at_all():
        return
    for number, lookup_meter in enumerate(METERS_OF_FIRST_PACKETS):
        from_ports = NAT_ZONE.is_(number, len(METERS_OF_FIRST_PACKETS) - 1)
        yield lookup_meter
        yield InAsk.WAIT.flow(match(**from_ports), instructions(meter(lookup_meter.id), PAUSE_FOR_LOOKUP))
    yield HINTS_METER
    hint = match(**FROM_TUNNEL.is_(1), eth_dst=0, eth_type=ETH_EXPERIMENTAL)
    to_agent = punt(Punt.HINT, _HINT_MAX_BYTES, meter=HINTS_METER)
    yield InL2.HINT.flow(hint, apply(to_agent))


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that pause a packet for a lookup if it needs an unknown endpoint of the network `id`.

    They match ARP and ND requests in RESOLVE, IP in NEIGHBOUR, unicast in L2, and in the security groups'
    tables the packets whose remote address is in one of the network's subnets or is link-local.
    """
    network = on_demand_network(lens, id)
    if network is None:
        return
    in_network: Fields = {**NETWORK.is_(network.vni)}
    for request in (ARP_REQUEST, SOLICITATION):
        yield lookup_flow(Table.RESOLVE, {**in_network, **request}, network)
    for eth_type in IP_TYPES:
        yield lookup_flow(Table.NEIGHBOUR, {**in_network, "eth_type": eth_type}, network)
    yield lookup_flow(Table.L2, {**in_network, **UNICAST}, network)
    prefixes = (_LINK_LOCAL, *(subnet.prefix for subnet in lens.subnets(id)))
    yield from (
        lookup_flow(table, fields, network)
        for table, fields in _remote_address_matches(lens, network, prefixes)
    )


def backend_lookup_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the SERVICE flows that pause packets to a service while the agent looks up its backends.

    The flows exist only while this host may lack a live backend, which ends once the agent watches the
    service.
    """
    service = lens.service(id)
    if service is None or not lens.asks_at_all():
        return
    network = lens.network(service.network)
    if network is None or not any(lens.has_to_ask(service, backend) for backend in lens.backends(id)):
        return
    for vni in client_vnis(lens, service):
        for address in service.ips:
            yield lookup_flow(Table.SERVICE, {**NETWORK.is_(vni), **prefix_match(address, "dst")}, network)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that let security groups evaluate a known endpoint's packets without a lookup."""
    endpoint = lens.endpoint(id)
    network = None if endpoint is None else on_demand_network(lens, endpoint.network)
    if endpoint is None or network is None:
        return
    macs = {endpoint.mac_of(address) for address in endpoint.ips if ":" in address}
    link_locals = (link_local_address(mac) for mac in macs)
    yield from (
        _skip_lookup_flow(*table_and_match)
        for table_and_match in _remote_address_matches(lens, network, (*endpoint.ips, *link_locals))
    )


def negative_cache_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that prevent a second lookup of an address or MAC that the agent already watches.

    Without them, every packet to an address or MAC that no endpoint has would go to the agent.
    """
    lookup = lens.question(id)
    network = None if lookup is None else on_demand_network(lens, lookup.network)
    if lookup is None or network is None:
        return
    in_network, subject = NETWORK.is_(network.vni), lookup.subject
    if lookup.about is LookupKind.MAC:
        yield _skip_lookup_flow(Table.L2, {**in_network, "eth_dst": mac_number(subject)})
    elif lookup.about is LookupKind.ADDRESS:
        yield _skip_lookup_flow(Table.RESOLVE, {**in_network, **request_for(subject)})
        yield _skip_lookup_flow(Table.NEIGHBOUR, {**in_network, **next_hop_is(subject)})
        yield from (
            _skip_lookup_flow(*table_and_match)
            for table_and_match in _remote_address_matches(lens, network, (subject,))
        )


def hint_actions(vni: int, vtep: str) -> bytes:
    """Return the actions that tunnel a lookup hint to the host at `vtep`, with the network's VNI `vni`."""
    return NETWORK.set(vni) + tunnel_to(vtep) + resubmit(Table.TRANSPORT)


def decode_lookup_register(register: int) -> tuple[int, int]:
    """Return the table that paused a packet and the VNI to look up, from the value of the register LOOKUP."""
    return register & 0xFF, register >> 8


def on_demand_network(lens: Lens, id: str) -> Network | None:
    """Return the network `id` if this host looks up its endpoints on demand, and otherwise None."""
    return lens.network(id) if lens.asks(id) else None


def _remote_address_matches(
    lens: Lens, network: Network, prefixes: Iterable[str]
) -> Iterator[tuple[Table, Fields]]:
    """Yield the tables and matches for the filtered packets whose remote address is in one of `prefixes`.

    The remote address is the destination in EGRESS_RULES, and the source in INGRESS_RULES. A link-local
    prefix is matched inside `network`, and any other in each routing domain from which a local port with
    security groups can reach `network`.
    """
    domains = [DOMAIN.is_(domain) for domain in lens.scopes(network.id)]
    on_link: Fields = {**NETWORK.is_(network.vni)}
    for prefix in prefixes if domains else ():
        for scope in [on_link] if is_link_local(prefix.partition("/")[0]) else domains:
            yield from ((table, {**scope, **remote_address_match(table, prefix)}) for table in _RULE_TABLES)


def lookup_flow(table: Table, fields: Fields, network: Network) -> Flow:
    """Return the flow that pauses the packets matching `fields` in `table` for a lookup in `network`.

    After the agent's lookup, a packet is marked as looked up, and passes `table` again.
    """
    pause = LOOKUP.set(network.vni << 8 | table) + resubmit(Table.ASK)
    return _LOOKUP_PRIORITIES[table].flow(
        _not_looked_up_match(table, fields), apply(pause, _mark_and_resubmit(table))
    )


def _skip_lookup_flow(table: Table, fields: Fields) -> Flow:
    """Return the flow that skips the lookup in `table` for the packets that match `fields`."""
    return _SKIP_PRIORITIES[table].flow(_not_looked_up_match(table, fields), apply(_mark_and_resubmit(table)))


def _not_looked_up_match(table: Table, fields: Fields) -> bytes:
    """Return the match of `fields`, limited to packets that are not yet marked as looked up for `table`.

    In L2, packets from a tunnel are excluded, too, because they never cause a lookup.
    """
    clear_bits = (LOOKED_UP, FROM_TUNNEL) if table is Table.L2 else (_looked_up_bit(table),)
    return match(**fields, **{LOOKED_UP.field: (0, sum(1 << bit.offset for bit in clear_bits))})


@cache
def _mark_and_resubmit(table: Table) -> bytes:
    """Return the actions that mark a packet as looked up for `table`, and resubmit it to that table."""
    return _looked_up_bit(table).set(1) + resubmit(table)


def _looked_up_bit(table: Table) -> Register:
    """Return the register bit that marks a packet as looked up for `table`."""
    return {Table.EGRESS_RULES: LOOKED_UP_RECEIVER, Table.INGRESS_RULES: LOOKED_UP_SENDER}.get(
        table, LOOKED_UP
    )
