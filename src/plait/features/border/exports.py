"""The routes that this host announces across the border. Pure.

They have only MACs and addresses: names and security groups stay inside the cluster.
"""

from collections.abc import Iterator, Mapping

from plait.features.border.view import own_addresses
from plait.model.routers import router_mac
from plait.model.view.view import View
from plait.reach.evpn.routes import Distinguishers, FloodRoute, MacRoute, PrefixRoute, Route, Segment


def own_routes(
    view: View, networks: Mapping[str, Segment], vtep: str, distinguishers: Distinguishers
) -> Iterator[Route]:
    """Yield the routes of the networks that are shared, or whose routers are."""
    for id, segment in networks.items():
        if not (segment.is_open or segment.routed):
            continue
        addresses = [*own_addresses(view, id)]
        if segment.is_open and addresses:
            rd, vni, targets = distinguishers.of(segment.vni), segment.vni, segment.exports
            yield FloodRoute(rd=rd, vni=vni, vtep=vtep, targets=targets)
            for _, mac, ip, sequence in addresses:
                yield MacRoute(rd=rd, vni=vni, vtep=vtep, targets=targets, mac=mac, ip=ip, sequence=sequence)
        for subnet in segment.routed:
            for prefix in {prefix for own in addresses if own.ip for prefix in subnet.prefixes(own.ip)}:
                yield PrefixRoute(
                    rd=distinguishers.of(subnet.vni),
                    vni=subnet.vni,
                    vtep=vtep,
                    targets=subnet.exports,
                    prefix=prefix,
                    mac=router_mac(vtep),
                )
