"""Opens the reach planes that a host is configured with.

A new plane is a name in `Plane` and a function in `_OPENERS`; its arguments are in `PlaneOptions`. A plane
that knows more live hosts than `PlaneOptions.living`, or knows them sooner, returns its own function in
`Opened.living`.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any

from plait.model.entities import LiveHost
from plait.model.health.faults import Fault
from plait.reach.api import Place, Reach
from plait.reach.evpn.segments import Segments
from plait.reach.gossip.options import GossipOptions
from plait.reach.hosts import Living
from plait.reach.refusals import Refusals
from plait.reach.screening import HostScreen
from plait.reach.several_planes import JoinedReach
from plait.reach.store_behind import StoreBehind
from plait.reach.watch import WatchReach
from plait.store.api import Store

if TYPE_CHECKING:
    from plait.reach.evpn.plane import EvpnReach
    from plait.reach.gossip.plane import GossipReach


class Plane(StrEnum):
    """The channels by which hosts learn the locations of endpoints."""

    WATCH = "watch"
    GOSSIP = "gossip"
    EVPN = "evpn"


@dataclass(frozen=True, slots=True)
class PlaneOptions:
    """The arguments for opening planes.

    `living`: the live hosts, by leases and the planes opened before. `vtep`: this host's underlay address.
    `on_state` gets a plane's state: "ok", or the problem. `gobgp` and `segments`: see reach/evpn. `on_gone`
    gets the value of `LiveHost.gone` for this host's record. `gossip`: this host's options for gossip.
    `chosen`: all planes to open. `refusals` returns a plane's decoder. `own_ports`, `is_unstored`: see
    `StoreBehind`. `on_cut`: see `EvpnReach`.
    """

    store: Store
    host: str
    living: Living
    vtep: str = ""
    on_state: Callable[[Plane, str], None] = lambda plane, state: None
    gobgp: str = ""
    segments: Segments = field(default_factory=Segments)
    on_gone: Callable[[tuple[str, ...]], None] = lambda gone: None
    gossip: GossipOptions = field(default_factory=GossipOptions)
    chosen: frozenset[Plane] = frozenset()
    own_ports: Callable[[], Iterable[Place]] = tuple
    is_unstored: Callable[[str], bool] = lambda port: False
    refusals: Callable[[Plane], Refusals] = lambda plane: Refusals()
    on_cut: Callable[[Iterable[Fault]], None] = lambda faults: None


Inspect = Callable[[], Awaitable[Any]]
"""A function that answers an operator's query with plain JSON values."""


@dataclass(frozen=True, slots=True)
class Opened:
    """An opened plane, or all chosen planes as one. Use its `living` from now on.

    `inspect`: its queries for people, by name. `appear` has to get this host's record, which other hosts
    need. `declare_whole`: see `StoreBehind`. `screen` filters `living`.
    """

    plane: Reach
    living: Living
    inspect: Mapping[str, Inspect] = field(default_factory=dict)
    appear: Callable[[LiveHost], None] = lambda here: None
    public_key: str = ""
    declare_whole: Callable[[], None] = lambda: None
    gossip: "GossipReach | None" = None
    evpn: "EvpnReach | None" = None
    screen: HostScreen = field(default_factory=HostScreen)


def open_reach(chosen: Sequence[Plane], options: PlaneOptions) -> Opened:
    """Open the `chosen` planes, at least one."""
    opened = _open_all(chosen, options)
    return replace(opened, living=opened.screen.around(opened.living))


def _open_all(chosen: Sequence[Plane], options: PlaneOptions) -> Opened:
    options = replace(options, chosen=frozenset(chosen))
    opened: dict[str, Opened] = {}
    for name in (name for name in _OPENERS if name in chosen):
        opened[name] = _OPENERS[name](options)
        options = replace(options, living=opened[name].living)
    if len(opened) == 1:
        return next(iter(opened.values()))

    def appear(here: LiveHost) -> None:
        for each in opened.values():
            each.appear(here)

    planes = {name: each.plane for name, each in opened.items()}
    inspect = {query: run for each in opened.values() for query, run in each.inspect.items()}
    joined: Reach = JoinedReach(planes, awaited=planes.keys())
    if Plane.WATCH in planes and Plane.GOSSIP in planes:
        others = {name: plane for name, plane in planes.items() if name != Plane.WATCH}
        joined = StoreBehind(
            options.host,
            joined,
            stored=planes[Plane.WATCH],
            others=JoinedReach(others, awaited=()),
            own_ports=options.own_ports,
            is_unstored=options.is_unstored,
            declare_whole=opened[Plane.GOSSIP].declare_whole,
        )
    public_key = "".join(each.public_key for each in opened.values())
    gossip = opened[Plane.GOSSIP].gossip if Plane.GOSSIP in opened else None
    evpn = opened[Plane.EVPN].evpn if Plane.EVPN in opened else None
    return Opened(joined, options.living, inspect, appear, public_key, gossip=gossip, evpn=evpn)


def _open_gossip(options: PlaneOptions) -> Opened:
    # Import it here, because only hosts that gossip need cryptography.
    from plait.reach.gossip.key_ring import rings
    from plait.reach.gossip.plane import GossipReach

    plane = GossipReach(
        options.host,
        address=options.vtep,
        options=options.gossip,
        rings=partial(rings, options.store, options.gossip.keys_file),
        leased=options.living,
        on_state=partial(options.on_state, Plane.GOSSIP),
        refusals=options.refusals(Plane.GOSSIP),
        is_alone=Plane.WATCH not in options.chosen,
    )
    return Opened(
        plane,
        plane.living,
        {"gossip": plane.report},
        plane.appear,
        plane.public_key,
        plane.declare_whole,
        gossip=plane,
    )


def _open_evpn(options: PlaneOptions) -> Opened:
    # Late, because gRPC takes 40 ms and 10 MiB (docs/design/libraries.md).
    from plait.reach.evpn.plane import EvpnReach

    here = LiveHost(name=options.host, vtep=options.vtep)
    on_state = partial(options.on_state, Plane.EVPN)
    plane = EvpnReach(
        options.gobgp,
        here,
        options.segments,
        options.living,
        is_alone=len(options.chosen) == 1,
        on_state=on_state,
        on_gone=options.on_gone,
        on_cut=options.on_cut,
        refusals=options.refusals(Plane.EVPN),
    )
    return Opened(
        plane, plane.living, {"bgp neighbours": plane.neighbours, "bgp routes": plane.routes}, evpn=plane
    )


def _open_watch(options: PlaneOptions) -> Opened:
    refusals = options.refusals(Plane.WATCH)
    plane = WatchReach(
        options.store,
        options.host,
        living=options.living,
        is_alone=len(options.chosen) == 1,
        refusals=refusals,
    )
    return Opened(plane, options.living)


_OPENERS: dict[Plane, Callable[[PlaneOptions], Opened]] = {
    Plane.GOSSIP: _open_gossip,
    Plane.EVPN: _open_evpn,
    Plane.WATCH: _open_watch,
}
"""In the order of opening: planes that add live hosts come first."""
