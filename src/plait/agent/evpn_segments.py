"""The view's networks and routers as EVPN needs them."""

from collections.abc import Callable, Iterable, Mapping

from plait.agent.engine import Engine
from plait.intent.errors import some
from plait.model.entities import Network
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.routing.route_targets import private_target
from plait.model.routing.routers import Router, RouterInterface
from plait.model.routing.topology import span
from plait.model.view.records import Change, Key, RemotePrefix
from plait.model.view.view import View
from plait.reach.evpn.routes import Learner, RoutedSubnet, Segment
from plait.reach.evpn.segments import Learned, Segments


def segments_of(engine: Engine) -> Segments:
    """Return the networks and routers as BGP needs them, kept up to date with the view.

    The prefixes that routers learn by EVPN go back into the view.
    """

    def learn(learned: Learned) -> None:
        engine.change([Change(RemotePrefix, id, prefix) for id, prefix in learned.items()])

    def on_dirty(dirty: set[Key]) -> None:
        view = engine.view
        known = network_segments(view, view.all(Network), derives=lambda network: network.derives_target)
        learners = {
            router.id: Learner(vni=router.vni, imports=frozenset(router.import_targets))
            for router in view.all(Router)
            if router.enabled and router.import_targets
        }
        segments.set(known, learners)
        engine.faults.set("derived targets", *open_by_derived_target(view.all(Network), known))

    segments = Segments({remote.id: remote for remote in engine.view.all(RemotePrefix)}, learn)
    engine.on_dirty(on_dirty, "network", "router", "interface")
    on_dirty(set())
    return segments


def open_by_derived_target(networks: Iterable[Network], segments: Mapping[str, Segment]) -> list[Fault]:
    """Return the fault that names such networks, if any."""
    names = [
        network.name
        for network in networks
        if network.physical is None and segments[network.id].needs_derived_target
    ]
    if not names:
        return []
    return [fault_kinds.DERIVED_TARGET(networks=some("network", names, shown=12))]


def network_segments(
    view: View, networks: Iterable[Network], *, derives: Callable[[Network], bool]
) -> dict[str, Segment]:
    """Return networks as BGP needs them, by id. `derives`: see `Segment`."""
    segments = {}
    for network in networks:
        routed = []
        for interface in view.topology.interfaces_on(network.id):
            router = view.get(Router, interface.router)
            if router is not None and router.export_targets:
                routed.append(_routed_subnet(router, interface))
        segments[network.id] = Segment(
            vni=network.vni,
            transport=network.transport,
            exports=frozenset(network.export_targets),
            imports=frozenset(network.import_targets),
            routed=tuple(sorted(routed, key=lambda subnet: (subnet.vni, subnet.prefix))),
            private=private_target(network.id),
            derives=derives(network),
        )
    return segments


def _routed_subnet(router: Router, interface: RouterInterface) -> RoutedSubnet:
    """Include the routes whose egress is this interface."""
    subnet = span(interface.prefix)
    return RoutedSubnet(
        prefix=interface.prefix,
        gateway=interface.address,
        vni=router.vni,
        exports=frozenset((*router.export_targets, private_target(router.id))),
        behind=tuple(
            (next_hop, route.destination)
            for route in router.routes
            for next_hop in route.next_hops
            if subnet.covers(span(next_hop))
        ),
    )
