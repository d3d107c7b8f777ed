"""The machines and prefixes beyond the border that a port can reach, by the reports of the port's host."""

from collections.abc import Container, Iterable
from typing import NamedTuple

import msgspec

from plait.diagnose.border_paths import exit_refusal, host_refusal, uses_border
from plait.diagnose.connection import ConnectionCheck
from plait.intent.lookup.containers import PortLookup
from plait.intent.lookup.stored_view import Stored
from plait.model.engines.containers import container_key, takes_default_route
from plait.model.entities import MAX_MTU_BYTES, Endpoint, LiveHost, Network, Port
from plait.model.routing.border import BorderReport
from plait.model.routing.routers import Router
from plait.model.routing.topology import span
from plait.model.view.records import RemotePrefix, RemoteRouter
from plait.reach.api import FOREIGN_HOST, FOREIGN_PORT
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_all, readable


class ForeignEndpoint(msgspec.Struct, frozen=True):
    """An endpoint in a rack or another cluster, and the host behind its VTEP.

    `outranked`: its further addresses, whose packets the port's host sends to another machine.
    """

    endpoint: Endpoint
    host: LiveHost
    outranked: tuple[str, ...] = ()


def location(endpoints: Iterable[ForeignEndpoint], networks: Container[str], address: str) -> str:
    """Return the VTEP that gets the packets for an announced address, in words; "" if there is none."""
    near = [foreign for foreign in endpoints if foreign.endpoint.network in networks]
    used = sorted({foreign.host.vtep for foreign in near if address in foreign.endpoint.ips})
    unused = sorted({foreign.host.vtep for foreign in near if address in foreign.outranked})
    rivals = f" (which outranks its duplicate behind {' and '.join(unused)})" if unused else ""
    return f"VTEP {' or '.join(used)}{rivals}" if used else ""


class Origin(NamedTuple):
    """A prefix from which foreign machines may send: a shared network's subnet, or one that a router learned.

    `vteps`: those behind which the port's host knows the prefix; none if BGP has not told that host.
    """

    segment: Network | Router
    prefix: str
    vteps: tuple[str, ...] = ()


class Beyond(NamedTuple):
    """The machines and prefixes that BGP announces, and the `origins` of all machines, announced or not."""

    endpoints: list[ForeignEndpoint]
    learned: list[RemotePrefix]
    origins: list[Origin]

    def origins_of(self, address: str) -> list[Origin]:
        """Return the origins with an address, the narrowest first, and of equal ones those with VTEPs."""
        around = (origin for origin in self.origins if span(origin.prefix).covers(span(address)))
        return sorted(around, key=lambda origin: (-span(origin.prefix).bits, not origin.vteps))

    def location_of(self, origin: Origin, address: str) -> str:
        """Return the VTEPs behind which an address is, or may be, in words; "" if there are none."""
        possible = f"VTEP {' or '.join(origin.vteps)}" if origin.vteps else ""
        return location(self.endpoints, {origin.segment.id}, address) or possible


async def read_beyond(store: Store, stored: Stored, port: Port) -> Beyond:
    """Return what a port's host knows across the border. `stored` has the port's network and routers."""
    beyond, network = Beyond([], [], []), stored.networks.get(port.network)
    if network is None:
        return beyond
    shared = {id: other for id, other in stored.networks.items() if other.is_shared and not other.physical}
    if network.derives_target and not uses_border(stored):
        shared[network.id] = network
    routers = shared_routers(stored, port)
    has_reports = port.host is not None and not host_refusal(stored, port)
    wanted = [keys.foreign(id, port.host or "") for id in (*shared, *routers) if has_reports]
    reports = {report.segment: report for report in readable(BorderReport, await read_all(store, wanted))}
    for subnet in stored.subnets.values():
        vteps = reports[subnet.network].vteps if subnet.network in reports else ()
        if subnet.network in shared and (vteps or shared[subnet.network].is_shared):
            beyond.origins.append(Origin(shared[subnet.network], subnet.prefix, vteps))
    for report in reports.values():
        owners = dict(report.owners)
        for machine in report.macs:
            ips = tuple(ip for ip in machine.ips if owners.get(ip, machine.mac) == machine.mac)
            name = FOREIGN_HOST + machine.vtep.replace(":", "-")
            id = f"{FOREIGN_PORT}{stored.networks[report.segment].vni}-{machine.mac.replace(':', '')}"
            endpoint = Endpoint(network=report.segment, port=id, mac=machine.mac, host=name, ips=ips)
            host = LiveHost(name=name, vtep=machine.vtep, underlay_mtu_bytes=MAX_MTU_BYTES)
            outranked = tuple(ip for ip in machine.ips if ip not in ips)
            beyond.endpoints.append(ForeignEndpoint(endpoint, host, outranked))
        for foreign in report.prefixes:
            via = tuple(RemoteRouter(vtep, mac) for vtep, mac in foreign.via)
            beyond.learned.append(RemotePrefix(report.segment, foreign.prefix, via))
            vteps = tuple(router.vtep for router in via)
            beyond.origins.append(Origin(stored.routers[report.segment], foreign.prefix, vteps))
    return beyond


async def read_other_origins(store: Store, stored: Stored, port: Port) -> list[Origin]:
    """Return the prefixes that any host has learned for a port's shared routers."""
    routers = shared_routers(stored, port)
    snapshots = await store.snapshots([keys.foreign.prefix(id) for id in routers]) if routers else []
    reports = (report for snapshot in snapshots for report in readable(BorderReport, snapshot.items))
    known = {(report.segment, foreign.prefix) for report in reports for foreign in report.prefixes}
    return [Origin(stored.routers[id], prefix) for id, prefix in sorted(known)]


def shared_routers(stored: Stored, port: Port) -> list[str]:
    """Return the ids of the shared routers on a port's network."""
    routers = {interface.router for interface in stored.interfaces if interface.network == port.network}
    return [id for id, router in stored.routers.items() if id in routers and router.speaks_bgp]


def entry_refusal(
    stored: Stored, check: ConnectionCheck, origin: Origin, port: Port, source: str, target: str
) -> str:
    """Return why no connection from a foreign `source` passes to a port, whatever its rules; else "".

    `stored.learned` has the prefixes that the port's host has learned.
    """
    segment = origin.segment
    path = check.from_border(segment, source, target)
    if reason := path.reason or host_refusal(stored, port):
        return reason
    if not any((port.network, address) in path.hops for address in stored.ips_of(port)):
        network, address = path.hops[0]
        return f"it is delivered to {address} in network {stored.name_of('network', network)!r} instead"
    if not origin.vteps:
        known = f"{segment.kind} {segment.name!r} has the prefix {origin.prefix}"
        return f"{known}, but host {port.host!r} has no BGP route for it: see 'plait bgp routes' there"
    reason = _answer_refusal(stored, check, port, source, target)
    return reason and f"its answer does not come back: {reason}"


def _answer_refusal(stored: Stored, check: ConnectionCheck, port: Port, source: str, target: str) -> str:
    hop, path = check.route_packet(port, target, source)
    if path.elsewhere is not None or (hop.gateway is None and stored.networks[port.network].is_shared):
        return ""  # In a shared network without a router of Plait's, the fabric is the gateway.
    for id, address in path.hops:
        network = stored.networks[id]
        if address == source and (network.is_shared or (network.derives_target and not uses_border(stored))):
            return exit_refusal(stored, port, path, network)
    return path.reason or f"{source} is not routed to the border"


async def misrouted_answer(lookup: PortLookup, stored: Stored, port: Port, address: str) -> str:
    """Return why a container answers a foreign address by another network than a port's; "" if it doesn't."""
    prefixes = [subnet.prefix for subnet in stored.subnets_of(port.network)]
    prefixes += (interface.prefix for interface in stored.interfaces)  # It has routes to these.
    is_container = port.is_secondary or port.namespace is not None
    if not is_container or any(span(prefix).covers(span(address)) for prefix in prefixes):
        return ""
    for other in await lookup.all():
        has_version = any((":" in ip) == (":" in address) for ip in other.ips)
        if container_key(other) != container_key(port) or not has_version:
            continue
        if takes_default_route(other, await lookup.egress(other), port, await lookup.egress(port)):
            return (
                "the container answers by its default route, which is in another network: make that internal"
            )
    return ""
