"""A router with gateway hosts: what leaves it goes to the first of them that lives, and leaves as the router.

On the endpoint's host
    EXIT_NEW        what nothing else sends out --> a fast-failover group: the first gateway host that lives,
                    by a tunnel with the router's VNI; the switch itself sees that one is gone (BFD)
On a gateway host, whether it is the first or not
    CLASSIFY        from a tunnel, with the router's VNI --> EXIT
    EXIT            in the zone of all that leave with the router's addresses, or untranslated --> LEAVE
    ENTER           to the router's address --> ENTER_FIT: by its connection, in the same zone
    ENTER_BACKEND   to the inside --> by the router's routes (`gateway_routes.py`)
                    of a connection that is not known here --> the next gateway host that lives: its EXIT, and
                    there once more by its connection
On the first that lives
    RESOLVE         ARP or ND for the router's external address --> ANSWER

So the switches change over without their agents: the next host translates what comes to it, and what it
sends out shows the outside where the router's MAC is. Connections go on, too, where the next host can
translate them to the same port. Addresses inside one router are unique: one pass is enough. A host that has
come back knows nothing of what began meanwhile, and is where the outside sends it: the other one knows.
"""

from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

from plait.apps import gateway_routes, nat_exceptions
from plait.apps.external import from_beside, hairpin_flow
from plait.apps.router_rules import CAME_BACK_IN
from plait.apps.snat import answered, leaving
from plait.flows.actions import LARGEST_MTU_BYTES, check_mtu, tunnel_to
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.matches import ECHO_REQUESTS, ETH_TYPES
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER
from plait.flows.tables.admission import ClassifyTable
from plait.flows.tables.dnat import EnterBackendTable, EnterFitTable, EnterTable
from plait.flows.tables.snat import ExitNewTable, ExitTable, LeaveTable
from plait.model.entities import LiveHost, Network
from plait.model.external import UNIQUE_LOCAL, RouterGateway, V6Egress
from plait.model.routers import Router
from plait.model.uplinks import by_preference
from plait.model.view.lens import Lens
from plait.model.view.router_peers import first_living, in_order
from plait.wire.openflow.actions import (
    apply,
    ct,
    dec_ttl,
    goto,
    group,
    instructions,
    nat,
    output,
    resubmit,
    set_field,
)
from plait.wire.openflow.mods import GroupType, bucket
from plait.wire.openflow.oxm import Value, match

_GROUPS = {4: 0x80000000, 6: 0x81000000}
_GROUPS_OF_OTHERS = {4: 0x82000000, 6: 0x83000000}
_GROUPS_OF_ROUTED = {4: 0x84000000, 6: 0x85000000}
"""Ids of the groups: these and the router's VNI; those of multicast are below."""


class _Sources(NamedTuple):
    """Senders that a gateway treats alike. Unique local ones take precedence over all of their IP version."""

    is_unique_local: bool
    fields: dict[str, Value]
    is_routed: bool


def router_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Both sides of one router."""
    router = lens.router(id)
    gateway = None if router is None else router.gateway
    if router is None or gateway is None or not gateway.hosts:
        return
    external = lens.network(gateway.network)
    if external is None or external.physical is None:
        return
    versions = [version for version in (4, 6) if gateway.address(version) is not None]
    if any(lens.takes_part(each.network) for each in lens.served_by(id)):
        for version in versions:
            for sources in _sources(gateway, version):
                yield from _to_a_host(lens, router, gateway, external, version, sources)
    if lens.here_is() in gateway.hosts and lens.uplink(external) is not None:
        yield from _from_tunnels(lens, router, external)
        for version in versions:
            yield from _here(lens, router, gateway, external, version)


def hairpin(lens: Lens, external: Network, address: str, networks: Container[str]) -> Iterator[Flow]:
    """Translate the routed IPv4 senders that connect to a floating IP which leads into their own `networks`.

    Its endpoint would answer their own addresses directly, and nothing would translate these answers.
    """
    for each in () if ":" in address else lens.gateways_to(external.id):
        gateway = each.gateway
        if gateway is None or not gateway.routes_v4 or lens.here_is() not in gateway.hosts:
            continue
        is_inside = any(interface.network in networks for interface in lens.answers_for(each.id))
        translated = _as_router(lens, each, gateway, 4, then=Table.OUTSIDE)
        if is_inside and translated is not None and gateway.mac is not None:
            sent = match(**NETWORK.is_(external.vni), **ROUTER.is_(each.vni), **prefix_match(address, "dst"))
            yield LeaveTable.FLOATING_HAIRPIN.flow(
                sent, apply(set_field("eth_src", mac_number(gateway.mac)), translated)
            )


def is_active_gateway_host(lens: Lens, gateway: RouterGateway, external: Network) -> bool:
    """Whether this host is the first that lives, and so has the router's addresses outside."""
    return lens.uplink(external) is not None and is_first(lens, _preferred(lens, gateway, external))


def is_first(lens: Lens, hosts: Sequence[str]) -> bool:
    """Return whether this host is the first of these gateway hosts that lives."""
    states, here = lens.peer_states(), lens.here_is()
    # A standby whose sessions are still starting must not draw the active host's traffic to itself.
    presumed = [host for host in hosts if lens.host(host) is not None and not states.is_down(host)]
    return first_living(hosts, up={*states.up, *presumed}, here=here, leads_out=states.leads_out) == here


def live_hosts(lens: Lens, names: Sequence[str]) -> list[LiveHost]:
    """Return the records of those of the hosts that are alive."""
    return [host for name in names if (host := lens.host(name)) is not None]


def _preferred(lens: Lens, gateway: RouterGateway, external: Network) -> list[str]:
    """Return the gateway hosts by preference. One without a record keeps its place, as this host may."""
    live = iter(by_preference(live_hosts(lens, gateway.hosts), external))
    return [name if lens.host(name) is None else next(live).name for name in gateway.hosts]


def _sources(gateway: RouterGateway, version: int) -> Iterator[_Sources]:
    """Yield the senders of an IP version that have egress by the gateway hosts."""
    everything: dict[str, Value] = {"eth_type": ETH_TYPES[version]}
    if version == 4 and (gateway.snat or gateway.routes_v4):
        yield _Sources(False, everything, gateway.routes_v4)
    if version == 6:
        yield _Sources(False, everything, gateway.v6 is V6Egress.ROUTED)
        if gateway.v6_way(UNIQUE_LOCAL) is not gateway.v6:
            yield _Sources(True, prefix_match(UNIQUE_LOCAL, "src"), gateway.is_routed(UNIQUE_LOCAL))


def _to_a_host(
    lens: Lens, router: Router, gateway: RouterGateway, external: Network, version: int, sources: _Sources
) -> Iterator[Flow | Group]:
    preferred = _preferred(lens, gateway, external)
    hosts = in_order(preferred, here=lens.here_is(), leads_out=lens.peer_states().leads_out)
    out = resubmit(Table.LEAVE) if sources.is_routed else _as_router(lens, router, gateway, version)
    buckets = [made for host in hosts if (made := _bucket(lens, router, external, host, out)) is not None]
    if not buckets:
        return
    number = (_GROUPS_OF_ROUTED if sources.is_routed else _GROUPS)[version] | router.vni
    yield Group(number, GroupType.FAST_FAILOVER, b"".join(buckets))
    # Don't match the connection's state in the port's own zone: the packet was not translated there.
    leaving = {**NETWORK.is_(external.vni), **ROUTER.is_(router.vni), **sources.fields}
    priority = (
        ExitNewTable.UNIQUE_LOCAL_TO_GATEWAY_HOST if sources.is_unique_local else ExitNewTable.TO_GATEWAY_HOST
    )
    yield priority.flow(match(**leaving), apply(group(number)))


def _bucket(lens: Lens, router: Router, external: Network, host: str, out: bytes | None) -> bytes | None:
    """Return the egress by that host, which is `out` for this one; None while there is none."""
    if host == lens.here_is():
        uplink = lens.uplink(external)
        return None if uplink is None or out is None else bucket(out, watch_port=uplink)
    return bucket_to(lens, external, host, router.vni)


def bucket_to(lens: Lens, external: Network, host: str, vni: int) -> bytes | None:
    """The tunnel to another gateway host, with a VNI that selects its task."""
    living, watched = lens.host(host), lens.peer_port(host)
    tunnel = None if living is None else lens.tunnel_to(living, external.transport)
    if living is None or watched is None or tunnel is None:
        return None
    return bucket(set_field("tun_id", vni) + tunnel_to(living.vtep) + output(tunnel), watch_port=watched)


def _as_router(
    lens: Lens, router: Router, gateway: RouterGateway, version: int, *, then: Table = Table.LEAVE
) -> bytes | None:
    address, zone = gateway.address(version), lens.shared_zone(f"router/{router.id}")
    if address is None or zone is None:
        return None
    # Without a range a port that is free stays as it is: the next host comes to the same, and what has begun
    # goes on there. Nothing is published at these addresses.
    as_address = nat("src", first=packed(address))
    # Where no port is free the packet comes there untranslated, and is dropped.
    return ct(as_address, commit=True, zone=zone, table=then)


def arrival(router: Router, external: Network) -> bytes:
    """Return the instructions for the packets that other hosts send to a gateway host."""
    names = NETWORK.set(external.vni) + ROUTER.set(router.vni) + FROM_TUNNEL.set(1)
    return instructions(apply(names), goto(Table.EXIT))


def _from_tunnels(lens: Lens, router: Router, external: Network) -> Iterator[Flow]:
    for tunnel in lens.tunnels_in(external.transport):
        came = match(in_port=tunnel, tun_id=router.vni)
        # Packets from routers elsewhere are addressed to this host's MAC (`route.py`).
        yield ClassifyTable.TO_GATEWAY_HOST.flow(came, arrival(router, external))


def _here(
    lens: Lens, router: Router, gateway: RouterGateway, external: Network, version: int
) -> Iterator[Flow | Group]:
    address, zone = gateway.address(version), lens.shared_zone(f"router/{router.id}")
    as_router = _as_router(lens, router, gateway, version)
    if address is None or zone is None or as_router is None or gateway.mac is None:
        return
    mac = mac_number(gateway.mac)
    of_external = NETWORK.is_(external.vni)
    # From here on it is this host's packet, which may come in again and go to another host.
    came = {**of_external, **ROUTER.is_(router.vni), **FROM_TUNNEL.is_(1)}
    for sources in _sources(gateway, version):
        out = apply(FROM_TUNNEL.set(0), resubmit(Table.LEAVE) if sources.is_routed else as_router)
        priority = ExitTable.GATEWAY_UNIQUE_LOCAL if sources.is_unique_local else ExitTable.GATEWAY_EGRESS
        yield priority.flow(match(**came, **sources.fields), out)
        if not sources.is_routed:
            yield from nat_exceptions.pings_of_router(external, router, version)
    yield from gateway_routes.routes(lens, router, external, mac, version)
    if version == 6:
        yield nat_exceptions.mtu_exiting(came)
    yield leaving({**of_external, **prefix_match(address, "src")}, mac)
    yield hairpin_flow(external, prefix_match(address, "dst"), mac)
    if is_active_gateway_host(lens, gateway, external):
        yield from answered(external.vni, address, mac)
        yield from from_beside(lens, external, prefix_match(address, "dst"), mac)
    to = {**of_external, "eth_dst": mac, **prefix_match(address, "dst")}
    yield EnterTable.PING.flow(match(**to | ECHO_REQUESTS[version]), goto(Table.LOCAL))
    fits = check_mtu(_smallest_mtu_bytes(lens, router, external))
    yield EnterTable.SNAT_ADDRESS.flow(match(**to), instructions(apply(fits), goto(Table.ENTER_FIT)))
    yield from nat_exceptions.mtu_entering(to, zone, fits)
    yield from nat_exceptions.fragments_entering(to, fits)
    by_connection = ct(nat(), zone=zone, table=Table.ENTER_BACKEND)
    known = apply(dec_ttl(), FROM_TUNNEL.set(0), ROUTER.set(router.vni), by_connection)
    yield EnterFitTable.SNAT_ADDRESS.flow(match(**to), known)
    yield from _of_others(lens, router, gateway, external, version, to)


def _of_others(
    lens: Lens, router: Router, gateway: RouterGateway, external: Network, version: int, to: dict[str, Value]
) -> Iterator[Flow | Group]:
    """Send packets of connections that another gateway host knows to that host, and receive them there."""
    zone = lens.shared_zone(f"router/{router.id}")
    others = [each for each in gateway.hosts if each != lens.here_is()]
    buckets = [made for each in others if (made := bucket_to(lens, external, each, external.vni)) is not None]
    if zone is None or not buckets:
        return
    number = _GROUPS_OF_OTHERS[version] | router.vni
    yield Group(number, GroupType.FAST_FAILOVER, b"".join(buckets))
    # A translated packet has another destination than the router; one from a tunnel is not handed over again.
    unknown = match(**to, **ROUTER.is_(router.vni), **FROM_TUNNEL.is_(0))
    yield EnterBackendTable.GATEWAY_HANDOFF.flow(unknown, apply(group(number)))
    # Clear the input port, because the packet may have to return by the tunnel that it came from.
    as_router = ROUTER.set(router.vni) + set_field("in_port", CAME_BACK_IN)
    by_connection = ct(nat(), zone=zone, table=Table.ENTER_BACKEND)
    yield ExitTable.GATEWAY_HANDOFF.flow(match(**to, **FROM_TUNNEL.is_(1)), apply(as_router, by_connection))


def _smallest_mtu_bytes(lens: Lens, router: Router, external: Network) -> int:
    """Return the smallest MTU of the router's networks and the external one."""
    networks = [lens.network(each.network) for each in lens.answers_for(router.id)]
    known = [each for each in (*networks, external) if each is not None]
    return min(size for each in known if (size := lens.mtu_bytes(each) or LARGEST_MTU_BYTES))
