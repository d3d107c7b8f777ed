"""The machines and prefixes beyond the border that a port can reach, by the reports of the port's host."""

from typing import NamedTuple

import msgspec

from plait.intent.lookup.containers import PortLookup
from plait.intent.lookup.stored_view import Stored
from plait.model.border import BorderReport
from plait.model.containers import container_key, takes_default_route
from plait.model.entities import MAX_MTU_BYTES, Endpoint, LiveHost, Port
from plait.model.topology import span
from plait.model.view.records import RemotePrefix, RemoteRouter
from plait.reach.api import FOREIGN_HOST, FOREIGN_PORT
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_all, readable


class ForeignEndpoint(msgspec.Struct, frozen=True):
    """An endpoint in a rack or another cluster, and the host behind its VTEP."""

    endpoint: Endpoint
    host: LiveHost


class Beyond(NamedTuple):
    """`senders`: the prefixes from which foreign machines may send, announced or not, with their VTEPs."""

    endpoints: list[ForeignEndpoint]
    learned: list[RemotePrefix]
    senders: dict[str, tuple[str, ...]]

    def vteps_of(self, address: str) -> tuple[str, ...]:
        """Return the VTEPs behind which an address is, or may be."""
        for foreign in self.endpoints:
            if address in foreign.endpoint.ips:
                return (foreign.host.vtep,)
        around = [prefix for prefix in self.senders if span(prefix).covers(span(address))]
        return self.senders[max(around, key=lambda prefix: span(prefix).bits)] if around else ()


async def read_beyond(store: Store, stored: Stored, port: Port) -> Beyond:
    """Return what a port reaches across the border. `stored` has its network and routers."""
    beyond, network = Beyond([], [], {}), stored.networks.get(port.network)
    if network is None or port.host is None:
        return beyond
    routers = {interface.router for interface in stored.interfaces if interface.network == network.id}
    segments = [id for id, router in stored.routers.items() if id in routers and router.speaks_bgp]
    routed = {
        at.network for at in stored.interfaces if at.router in segments and stored.routers[at.router].enabled
    }
    segments += [
        id for id, other in stored.networks.items() if id in routed - {network.id} and other.is_shared
    ]
    if network.is_shared or network.derives_target:
        segments.append(network.id)
    for report in readable(
        BorderReport, await read_all(store, [keys.foreign(id, port.host) for id in segments])
    ):
        for subnet in stored.subnets.values():
            if subnet.network == report.segment:
                beyond.senders[subnet.prefix] = report.vteps
        for machine in report.macs:
            name = FOREIGN_HOST + machine.vtep.replace(":", "-")
            id = f"{FOREIGN_PORT}{stored.networks[report.segment].vni}-{machine.mac.replace(':', '')}"
            endpoint = Endpoint(network=report.segment, port=id, mac=machine.mac, host=name, ips=machine.ips)
            host = LiveHost(name=name, vtep=machine.vtep, underlay_mtu_bytes=MAX_MTU_BYTES)
            beyond.endpoints.append(ForeignEndpoint(endpoint, host))
        for foreign in report.prefixes:
            via = tuple(RemoteRouter(vtep, mac) for vtep, mac in foreign.via)
            beyond.learned.append(RemotePrefix(report.segment, foreign.prefix, via))
            beyond.senders[foreign.prefix] = tuple(router.vtep for router in via)
    return beyond


async def misrouted_answer(lookup: PortLookup, stored: Stored, port: Port, address: str) -> str:
    """Return why a container answers a foreign address by another network than a port's; "" if it doesn't."""
    prefixes = [subnet.prefix for subnet in stored.subnets.values() if subnet.network == port.network]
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
