"""The view's networks and routers as the EVPN plane needs them."""

from plait.agent.engine import Engine
from plait.model.entities import Network
from plait.model.routers import Router, RouterInterface
from plait.model.topology import span
from plait.model.view.records import Change, Key, RemotePrefix
from plait.reach.evpn.routes import Learner, RoutedSubnet, Segment
from plait.reach.evpn.segments import Learned, Segments

_OF_INTEREST = frozenset({"network", "router", "interface"})


def segments_of(engine: Engine) -> Segments:
    """Return the networks and routers as BGP needs them, kept up to date with the view.

    The prefixes that routers learn by EVPN go back into the view.
    """

    def learn(learned: Learned) -> None:
        engine.change([Change(RemotePrefix, id, prefix) for id, prefix in learned.items()])

    def on_dirty(dirty: set[Key]) -> None:
        if any(key.kind in _OF_INTEREST for key in dirty):
            view = engine.view
            routers = {router.id: router for router in view.all(Router) if router.enabled}
            routed: dict[str, list[RoutedSubnet]] = {}
            for interface in view.all(RouterInterface):
                router = routers.get(interface.router)
                if router is not None and router.export_targets:
                    routed.setdefault(interface.network, []).append(_routed_subnet(router, interface))
            segments.set(
                {network.id: _segment(network, routed.get(network.id, [])) for network in view.all(Network)},
                {
                    id: Learner(vni=router.vni, imports=frozenset(router.import_targets))
                    for id, router in routers.items()
                    if router.import_targets
                },
            )

    segments = Segments({remote.id: remote for remote in engine.view.all(RemotePrefix)}, learn)
    engine.on_dirty(on_dirty)
    on_dirty({Key("network", "")})
    return segments


def _segment(network: Network, routed: list[RoutedSubnet]) -> Segment:
    return Segment(
        vni=network.vni,
        transport=network.transport,
        exports=frozenset(network.export_targets),
        imports=frozenset(network.import_targets),
        routed=tuple(sorted(routed, key=lambda subnet: (subnet.vni, subnet.prefix))),
    )


def _routed_subnet(router: Router, interface: RouterInterface) -> RoutedSubnet:
    """Include the routes whose egress is this interface."""
    subnet = span(interface.prefix)
    return RoutedSubnet(
        prefix=interface.prefix,
        gateway=interface.address,
        vni=router.vni,
        exports=frozenset(router.export_targets),
        behind=tuple(
            (next_hop, route.destination)
            for route in router.routes
            for next_hop in route.next_hops
            if subnet.covers(span(next_hop))
        ),
    )
