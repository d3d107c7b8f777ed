"""Networks whose endpoints are asked for: a packet waits in each table that needs an unknown endpoint.

    RESOLVE                      which endpoint has the address that ARP or ND asks for?
    SERVICE                      which backends of the service live?
    EGRESS_RULES, INGRESS_RULES  which groups is the other side in?
    NEIGHBOUR                    which MAC has the next hop?
    L2                           where does the MAC live?

    the table --> ASK: a meter, then the agent holds the packet --the answer is in flows--> the table again

Rule 1: a packet asks once in a table. If no endpoint has the subject, it then meets the flows of any network.
Rule 2: rules judge no packet whose other side may be an unknown endpoint, because a rule may deny its group.

A service is asked for whole, because a packet that asked for its backend alone would already be translated to
a dead one. Until then its unknown backends count as alive, so forgetting them flushes no connection. Open
vSwitch 3.1 ignores the meter of a pausing action, so the flow has a meter of its own.
"""

from collections.abc import Iterable, Iterator
from functools import cache
from ipaddress import IPv6Address

from plait.apps.security_groups import from_or_to
from plait.apps.service_connections import networks_of_clients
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
from plait.flows.address_numbers import link_local_number, mac_number, prefix_match
from plait.flows.flow import Flow, Meter
from plait.flows.matches import IP_TYPES, REQUEST, SOLICITATION, UNICAST, Fields, next_hop_is, request_for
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
from plait.model.lookups import LookupKind
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.lens import Lens
from plait.wire.internet import ETH_EXPERIMENTAL
from plait.wire.openflow.actions import apply, controller, instructions, meter, resubmit
from plait.wire.openflow.oxm import match

_RULES = (Table.EGRESS_RULES, Table.INGRESS_RULES)
_LOOKUP = {
    Table.CHAIN_END: InChainEnd.LOOKUP,
    Table.RESOLVE: InResolve.LOOKUP,
    Table.SERVICE: InService.LOOKUP,
    Table.EGRESS_RULES: InEgressRules.LOOKUP,
    Table.NEIGHBOUR: InNeighbour.LOOKUP,
    Table.L2: InL2.LOOKUP,
    Table.INGRESS_RULES: InIngressRules.LOOKUP,
}
"""Lookups are below the flows of known endpoints, but above all rules and the flows of a service.

Later fragments, which no rule judges, wait too: Open vSwitch's tracker joins only fragments that took the
same path.
"""
_SKIP_LOOKUP = {
    Table.RESOLVE: InResolve.SKIP_LOOKUP,
    Table.EGRESS_RULES: InEgressRules.SKIP_LOOKUP,
    Table.NEIGHBOUR: InNeighbour.SKIP_LOOKUP,
    Table.L2: InL2.SKIP_LOOKUP,
    Table.INGRESS_RULES: InIngressRules.SKIP_LOOKUP,
}
_LINK_LOCAL = "fe80::/64"

HINT_HEADER = bytes(12) + ETH_EXPERIMENTAL.to_bytes(2, "big")
"""The start of a hint (`waiting.py`). Endpoints can't send one, because no endpoint has the MAC 0."""
_HINT_MAX_BYTES = 128

WAIT = apply(controller(userdata=bytes((Punt.ASK,)), pause=True))
"""A meter has to come before it: Open vSwitch 3.1 ignores that of a `controller` action that pauses."""


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """The table ASK and the flows for hints, on hosts that ask for endpoints of any network."""
    if not lens.asks_at_all():
        return
    for number, bound in enumerate(METERS_OF_FIRST_PACKETS):
        of_ports = NAT_ZONE.is_(number, len(METERS_OF_FIRST_PACKETS) - 1)
        yield bound
        yield InAsk.WAIT.flow(match(**of_ports), instructions(meter(bound.id), WAIT))
    yield HINTS_METER
    hint = match(**FROM_TUNNEL.is_(1), eth_dst=0, eth_type=ETH_EXPERIMENTAL)
    to_agent = punt(Punt.HINT, _HINT_MAX_BYTES, meter=HINTS_METER)
    yield InL2.HINT.flow(hint, apply(to_agent))


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The questions about a network's endpoints."""
    network = asked_network(lens, id)
    if network is None:
        return
    here: Fields = {**NETWORK.is_(network.vni)}
    for request in (REQUEST, SOLICITATION):
        yield asking(Table.RESOLVE, {**here, **request}, network)
    for eth_type in IP_TYPES:
        yield asking(Table.NEIGHBOUR, {**here, "eth_type": eth_type}, network)
    yield asking(Table.L2, {**here, **UNICAST}, network)
    prefixes = (_LINK_LOCAL, *(subnet.prefix for subnet in lens.subnets(id)))
    yield from (asking(table, fields, network) for table, fields in _other_sides(lens, network, prefixes))


def backend_lookup_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The question for a service's backends, until the agent follows them."""
    service = lens.service(id)
    if service is None or not lens.asks_at_all():
        return
    network = lens.network(service.network)
    if network is None or not any(lens.has_to_ask(service, each) for each in lens.backends(id)):
        return
    for vni in networks_of_clients(lens, service):
        for address in service.ips:
            yield asking(Table.SERVICE, {**NETWORK.is_(vni), **prefix_match(address, "dst")}, network)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Let rules judge the packets from and to a known endpoint."""
    endpoint = lens.endpoint(id)
    network = None if endpoint is None else asked_network(lens, endpoint.network)
    if endpoint is None or network is None:
        return
    macs = {endpoint.mac_of(address) for address in endpoint.ips if ":" in address}
    link_locals = (str(IPv6Address(link_local_number(mac_number(mac)))) for mac in macs)
    yield from (_spare(*each) for each in _other_sides(lens, network, (*endpoint.ips, *link_locals)))


def negative_cache_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Keep packets from the agent whose address or MAC is known to have no owner."""
    question = lens.question(id)
    network = None if question is None else asked_network(lens, question.network)
    if question is None or network is None:
        return
    here, subject = NETWORK.is_(network.vni), question.subject
    if question.about is LookupKind.MAC:
        yield _spare(Table.L2, {**here, "eth_dst": mac_number(subject)})
    elif question.about is LookupKind.ADDRESS:
        yield _spare(Table.RESOLVE, {**here, **request_for(subject)})
        yield _spare(Table.NEIGHBOUR, {**here, **next_hop_is(subject)})
        yield from (_spare(*each) for each in _other_sides(lens, network, (subject,)))


def hint_to(vni: int, vtep: str) -> bytes:
    """Return the actions that send a hint to a host, by the tunnel of a network."""
    return NETWORK.set(vni) + tunnel_to(vtep) + resubmit(Table.TRANSPORT)


def origin_of(register: int) -> tuple[int, int]:
    """Return the table that asks, and the VNI of the network that it asks about, from QUESTION."""
    return register & 0xFF, register >> 8


def asked_network(lens: Lens, id: str) -> Network | None:
    """Return a network if its endpoints are looked up on demand."""
    return lens.network(id) if lens.asks(id) else None


def _other_sides(lens: Lens, network: Network, prefixes: Iterable[str]) -> Iterator[tuple[Table, Fields]]:
    """Yield the matches of packets that rules judge here, and whose other side is in one of `prefixes`."""
    domains = [DOMAIN.is_(domain) for domain in lens.scopes(network.id)]
    link: Fields = {**NETWORK.is_(network.vni)}
    for prefix in prefixes if domains else ():
        for scope in [link] if is_link_local(prefix.partition("/")[0]) else domains:
            yield from ((table, {**scope, **from_or_to(table, prefix)}) for table in _RULES)


def asking(table: Table, fields: Fields, about: Network) -> Flow:
    """Return the flow by which packets wait in a table until the agent has looked up their endpoint."""
    wait = LOOKUP.set(about.vni << 8 | table) + resubmit(Table.ASK)
    return _LOOKUP[table].flow(_before_asking(table, fields), apply(wait, _again(table)))


def _spare(table: Table, fields: Fields) -> Flow:
    return _SKIP_LOOKUP[table].flow(_before_asking(table, fields), apply(_again(table)))


def _before_asking(table: Table, fields: Fields) -> bytes:
    """Return the match of packets that have not asked yet. In L2, those from a tunnel never ask."""
    unset = (LOOKED_UP, FROM_TUNNEL) if table is Table.L2 else (_mark(table),)
    return match(**fields, **{LOOKED_UP.field: (0, sum(1 << each.offset for each in unset))})


@cache
def _again(table: Table) -> bytes:
    return _mark(table).set(1) + resubmit(table)


def _mark(table: Table) -> Register:
    """Return the bit that is set once a packet has asked in a table."""
    return {Table.EGRESS_RULES: LOOKED_UP_RECEIVER, Table.INGRESS_RULES: LOOKED_UP_SENDER}.get(
        table, LOOKED_UP
    )
