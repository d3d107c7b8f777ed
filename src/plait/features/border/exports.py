"""The routes that this host announces across the border. Pure.

They have only MACs and addresses: names and security groups stay inside the cluster.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from plait.features.border.moves import outranking_sequence
from plait.features.border.view import OwnAddress, own_addresses, stretching_routers
from plait.model.entities import Port
from plait.model.networks.flooding import REQUESTS
from plait.model.routing.route_targets import ANNOUNCES_ALL, ECHOES, RETURNED
from plait.model.routing.routers import router_mac
from plait.model.routing.topology import host_prefix
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.model.view.view import View
from plait.reach.evpn.routes import Distinguishers, FloodRoute, MacRoute, PrefixRoute, Route, Segment


def own_routes(
    view: View,
    networks: Mapping[str, Segment],
    vtep: str,
    distinguishers: Distinguishers,
    *,
    returned_in: Callable[[str], Collection[str]] = lambda network: (),
) -> Iterator[Route]:
    """Yield the routes of the networks that are shared, or whose routers are.

    `returned_in` returns the MACs of a network that came with the boot (`moves.py`, rule 4).
    """
    for id, segment in networks.items():
        if not (segment.is_open or segment.routed):
            continue
        addresses = [*own_addresses(view, id)]
        if segment.is_open and addresses:
            rd, vni, targets = distinguishers.of(segment.vni), segment.vni, segment.exports
            marks = {ECHOES} if _needs_requests(view, id) else {ECHOES, ANNOUNCES_ALL}
            yield FloodRoute(rd=rd, vni=vni, vtep=vtep, targets=targets | marks)
            returned = returned_in(id)
            sequences = _sequences(view, id, addresses, returned)
            for _, mac, ip, _ in addresses:
                own = targets | {RETURNED} if mac in returned else targets
                yield MacRoute(
                    rd=rd, vni=vni, vtep=vtep, targets=own, mac=mac, ip=ip, sequence=sequences[mac]
                )
        for subnet in segment.routed:
            for prefix in {prefix for own in addresses if own.ip for prefix in subnet.prefixes(own.ip)}:
                # A switch may reinstall a route whose targets change, and no traffic needs the gateway's.
                marks = {ECHOES} if prefix == host_prefix(subnet.gateway) else set()
                yield PrefixRoute(
                    rd=distinguishers.of(subnet.vni),
                    vni=subnet.vni,
                    vtep=vtep,
                    targets=subnet.exports | marks,
                    prefix=prefix,
                    mac=router_mac(vtep),
                )


def _needs_requests(view: View, network: str) -> bool:
    """Whether this host may answer for an address that it does not announce.

    That is an address of a port with unknown addresses, or the gateway of a shared router.
    """
    endpoints = view.members("plugged in", network).values()
    return bool(stretching_routers(Lens(view), network)) or any(
        isinstance(endpoint, ResolvedEndpoint) and REQUESTS in endpoint.multicast for endpoint in endpoints
    )


def _sequences(
    view: View, network: str, addresses: Iterable[OwnAddress], returned: Collection[str]
) -> dict[str, int]:
    """Return one sequence for each MAC, because GoBGP refuses a route below another one of its MAC."""
    sequences: dict[str, int] = {}
    lens, ports = Lens(view), (view.get(Port, id) for id in view.members("plugged in", network))
    yielding = {ip for port in ports if port is not None and port.mac in returned for ip in port.ips}
    for _, mac, ip, sequence in addresses:
        outranking = 0 if ip in yielding else outranking_sequence(lens, network, ip)
        sequences[mac] = max(sequences.get(mac, 0), sequence, outranking)
    return sequences
