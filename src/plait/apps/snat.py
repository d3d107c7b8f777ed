"""A host's own addresses on an external network: what leaves without an address of its own leaves with these.

RESOLVE        ARP or ND for the address --> ANSWER
ENTER          a ping --> LOCAL; anything else --> ENTER_FIT: by its connection, in the zone of all that
               leave with it --> ENTER_BACKEND: whose it is
EXIT_NEW       an answer of a published port here --> LEAVE
LEAVE          from the address, with its MAC

The same holds for a floating IP whose ports are published, on the gateway hosts that may have it.

How an endpoint of this host leaves its networks when it has no floating IP.

SNAT, NAT66   twice: as the port's alias in its own zone, so that tenants with the same addresses never meet,
              then as the host's address in the zone of all that leave with it; back the same way
routed IPv6   as it is: this host answers for the endpoint's address on the external network. But it is
              translated towards Plait's own addresses there, whose endpoints would answer by routers inside

LEAVE drops a packet whose source is not the sender's external address, because Open vSwitch sends a packet on
untranslated when no port is free. Limit: endpoints with routed IPv6 can't reach a floating IP outside of
the external subnet's pool.
"""

from collections.abc import Iterator, Mapping
from itertools import chain

from plait.apps import nat_exceptions
from plait.apps.egress import ExternalHere, outside
from plait.apps.external import from_beside, hairpin_flow, smallest_mtu_bytes
from plait.apps.ingress import IngressTarget, delivered, entered, gateways_on, inside
from plait.apps.resolve import responder_flow, watch_sender
from plait.flows.actions import check_mtu, responder_instructions, to_agent
from plait.flows.address_numbers import ipv4_number, mac_number, packed, prefix_match
from plait.flows.alias import TRANSLATED, alias_v4, alias_v6
from plait.flows.connection import State
from plait.flows.flow import Flow
from plait.flows.matches import CT_REPLY, ECHO_REQUESTS, ETH_TYPES, ICMP_ERRORS, INVALID, NEW, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, ROUTER, TO_POOL
from plait.flows.tables.dnat import EnterBackendTable, EnterFitTable, EnterTable
from plait.flows.tables.snat import ExitNewTable, LeaveTable
from plait.flows.zones import nat_zone
from plait.model.entities import Network
from plait.model.external import ours
from plait.model.routers import Router
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct, dec_ttl, goto, instructions, nat, set_field
from plait.wire.openflow.oxm import Value, match

_KNOWN: dict[str, Value] = {"ct_state": (State.TRACKED, State.TRACKED | State.NEW | State.INVALID)}


def host_address_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """This host's addresses on one external network."""
    here = outside(lens, id.partition("/")[0])
    if here is None:
        return
    external, mac = here.network, mac_number(here.exit.mac)
    zone = lens.shared_zone(f"exit/{external.id}")
    for each in here.exit.addresses:
        yield from answered(external.vni, each.address, mac)
        yield from shared(lens, external, each.address, mac, zone)
        if zone is not None:
            yield from nat_exceptions.pings_of_host(external, version_of(each.address))


def shared(lens: Lens, external: Network, address: str, mac: int, zone: int | None) -> Iterator[Flow]:
    """An external address that many endpoints share: connections enter by `zone` or published ports."""
    mtu_bytes = smallest_mtu_bytes(lens, external)
    fits = check_mtu(mtu_bytes)
    to = {**NETWORK.is_(external.vni), "eth_dst": mac, **prefix_match(address, "dst")}
    source = {**NETWORK.is_(external.vni), **prefix_match(address, "src")}
    yield hairpin_flow(external, prefix_match(address, "dst"), mac)
    yield from from_beside(lens, external, prefix_match(address, "dst"), mac)
    version = version_of(address)
    yield EnterTable.PING.flow(match(**to | ECHO_REQUESTS[version]), goto(Table.LOCAL))
    yield EnterTable.SNAT_ADDRESS.flow(match(**to), instructions(apply(fits), goto(Table.ENTER_FIT)))
    if zone is not None:
        yield from nat_exceptions.mtu_entering(to, zone, fits)
        # Their network is known only with their port, and then it is too late for an ICMP error.
        fits_anywhere = check_mtu(min(mtu_bytes, lens.tunnel_mtu_bytes(external) or mtu_bytes))
        yield from nat_exceptions.fragments_entering(
            to, fits_anywhere, is_published=lens.publishes(external.id)
        )
        known = apply(dec_ttl(), ct(nat(), zone=zone, table=Table.ENTER_BACKEND))
        yield EnterFitTable.SNAT_ADDRESS.flow(match(**to), known)
        for error in ICMP_ERRORS[version]:
            # It may be about what a published port answered.
            unknown = match(**to | error, **INVALID)
            yield EnterBackendTable.UNKNOWN_ERROR.flow(unknown, to_agent(Punt.PUBLISHED_ERROR))
    yield ExitNewTable.PUBLISHED_REPLY.flow(match(**source, **CT_REPLY), goto(Table.LEAVE))
    yield leaving(source, mac)


def leaving(source: dict[str, Value], mac: int, *, bounded: bytes = b"") -> Flow:
    """Return LEAVE's flow for packets from `source`: out, with this MAC, within their limit (`qos.py`)."""
    with_mac = instructions(bounded, apply(set_field("eth_src", mac)), goto(Table.OUTSIDE))
    return LeaveTable.EXTERNAL_SOURCE.flow(match(**source), with_mac)


def answered(vni: int, address: str, mac: int) -> Iterator[Flow]:
    """Answer ARP requests and solicitations from an external network for an address of this host."""
    yield responder_flow(vni, address, responder_instructions(mac))
    if ":" not in address:
        yield watch_sender(vni, ipv4_number(address))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Both families of one endpoint, by every router of its network that has egress."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.ofport is None:
        return
    gateways = list(gateways_on(lens, endpoint.network))
    for interface, router, gateway in gateways:
        here = outside(lens, gateway.network)
        if here is None:
            continue
        own = [address for address in endpoint.ips if span(interface.prefix).covers(span(address))]
        to = inside(lens, endpoint, own[0], here.network) if own else None
        if to is None:
            continue
        if interface.version == 6 and gateway.is_routed(interface.prefix):
            is_rivalled = sum(each.interface.subnet == interface.subnet for each in gateways) > 1
            for address in own:
                yield from _routed(lens, here, to, address, router if is_rivalled else None)
            yield from _translated(lens, here, to, router, TO_POOL.is_(1))
        elif not gateway.hosts and (interface.version == 6 or gateway.snat):
            yield from _translated(lens, here, to, router)


def _translated(
    lens: Lens, here: ExternalHere, to: IngressTarget, router: Router, only: Mapping[str, Value] = {}
) -> Iterator[Flow]:
    """`only`: what else new connections have to match, before others are looked at."""
    version = to.gateway.version
    address = here.exit.address(version)
    zone = lens.shared_zone(f"exit/{here.network.id}")
    if address is None or zone is None:
        return
    alias = (alias_v6 if version == 6 else alias_v4)(to.ofport, TRANSLATED)
    first_port, last_port = lens.snat_ports(here.network.id)
    as_host = ct(
        nat("src", first=packed(address), first_port=first_port, last_port=last_port),
        commit=True,
        zone=zone,
        # Where no port is free the packet comes there untranslated, and is dropped.
        table=Table.LEAVE,
    )
    as_alias = ct(nat("src", first=alias.packed), commit=True, zone=nat_zone(to.ofport))
    external, port = NETWORK.is_(here.network.vni), {"in_port": to.ofport}
    eth_type = ETH_TYPES[version]
    new = match(**ROUTER.is_(router.vni), **port, **NEW, **only, eth_type=eth_type)
    priority = ExitNewTable.SNAT_TO_POOL if only else ExitNewTable.SNAT_NEW
    yield priority.flow(new, apply(as_alias, as_host))
    known = match(**external, **port, **prefix_match(str(alias), "src"))
    yield ExitNewTable.SNAT_ESTABLISHED.flow(known, apply(as_host))
    back = match(**external, **prefix_match(str(alias), "dst"))
    # Its hops were counted when it came in.
    yield EnterBackendTable.SNAT_REPLY.flow(back, delivered(to, nat(), commit=False, dec=False))


def _routed(
    lens: Lens, here: ExternalHere, to: IngressTarget, address: str, only_by: Router | None
) -> Iterator[Flow]:
    """`only_by`: this router, if another one on the subnet has a gateway too, and may translate."""
    external, mac = here.network, mac_number(here.exit.mac)
    yield from answered(external.vni, address, mac)
    yield hairpin_flow(external, prefix_match(address, "dst"), mac)
    yield from from_beside(lens, external, prefix_match(address, "dst"), mac)
    receiver = {"eth_dst": mac, **prefix_match(address, "dst")}
    yield EnterTable.ROUTED_ADDRESS.flow(
        match(**NETWORK.is_(external.vni), **receiver), entered(lens, to.network)
    )
    inside = {**NETWORK.is_(to.network.vni), **receiver}
    yield EnterFitTable.ROUTED_IPV6.flow(
        match(**inside), delivered(to) if only_by is None else delivered(to, b"")
    )
    # Remembered, so that what it answers is not taken for a question of its own.
    outside_v6 = (subnet for subnet in lens.subnets(external.id) if subnet.version == 6)
    for prefix in chain.from_iterable(map(ours, outside_v6)):
        from_ours = match(**{**inside, **prefix_match(prefix, "src")})
        yield EnterFitTable.ROUTED_FROM_POOL.flow(from_ours, delivered(to, b""))
    sender = {**NETWORK.is_(external.vni), "in_port": to.ofport, **prefix_match(address, "src")}
    for which in ({},) if only_by is None else (ROUTER.is_(only_by.vni), _KNOWN):
        yield ExitNewTable.ROUTED_IPV6.flow(match(**sender, **which), goto(Table.LEAVE))
    yield leaving(sender, mac)
