"""The plane "evpn" as one host sees it: a GoBGP daemon carries reach.

    GoBGP's events --> table --> listeners (`events`), and MACs that other hosts have taken over
    endpoints, segments, interest --> routes announced to GoBGP (`_send_changes`)

Rule 1: the table has GoBGP's routes, this host's own included; no other source writes it.
Rule 2: while GoBGP is unavailable all its routes stay. It gets the announcements made meanwhile when it is
back.
Rule 3: a GoBGP that has just started has no routes. Networks are in sync only when all its neighbours have
sent theirs (`neighbours.py`).
Rule 4: routes to live hosts of this cluster stay, even if GoBGP lost them with a neighbour
(`neighbours.py`).
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import aclosing
from typing import Any

import msgspec
import structlog

from plait.model.entities import Endpoint, LiveHost
from plait.model.health.faults import Fault
from plait.model.routing.route_targets import is_wildcard
from plait.reach.api import Away, Interest, Place, ReachEvent, ReachUnavailable, require_own
from plait.reach.evpn import report
from plait.reach.evpn.codec import Withdrawal, decode, encode, encode_membership, withdrawal_of
from plait.reach.evpn.departures import Departures
from plait.reach.evpn.endpoint_events import EndpointEvents, Listeners
from plait.reach.evpn.gobgp import END_OF_INIT, NAMELESS, Gobgp, GobgpError
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.neighbours import LOCAL, RESTART_S, Neighbours, StaleRoutes, is_established
from plait.reach.evpn.own_routes import OwnRoutes
from plait.reach.evpn.routes import Learner, MacRoute, Route, Segment, Targets
from plait.reach.evpn.routing import Routing
from plait.reach.evpn.segments import Segments
from plait.reach.evpn.table import Spot, Table, route_name
from plait.reach.evpn.vteps import Vteps
from plait.reach.evpn.wrapping import Wrapping
from plait.reach.hosts import Living
from plait.reach.refusals import Refusals
from plait.runtime.retry import Retry
from plait.wire.errors import MalformedMessage

log = structlog.get_logger("plait.reach")

_PORTION = 200
"""The routes processed before other tasks get a turn: about 10 ms."""


class EvpnReach:
    """`address`: GoBGP's, for gRPC. `here`: this host; other hosts send to its `vtep`. `living`: the hosts
    whose names are used; `is_alone`: no other plane reports them. `on_state` gets "ok" or the problem,
    `on_gone` the value of `LiveHost.gone` for this host's record (`departures.py`), and `on_cut` the faults
    of own endpoints whose records don't fit into a route.
    """

    def __init__(
        self,
        address: str,
        here: LiveHost,
        segments: Segments,
        living: Living,
        *,
        is_alone: bool = True,
        on_state: Callable[[str], None] = lambda state: None,
        on_gone: Callable[[tuple[str, ...]], None] = lambda gone: None,
        on_cut: Callable[[Iterable[Fault]], None] = lambda faults: None,
        retry: Callable[[], Retry] = Retry,
        refusals: Refusals | None = None,
    ) -> None:
        self.refusals = refusals or Refusals()
        self.vteps = Vteps(here)
        self.living: Living = self.vteps.living
        """The live hosts, including those that only BGP knows."""
        self.table = Table(self.refusals)
        self.changed = asyncio.Event()
        """Set when `table`, `segments` or `is_complete` may have changed."""
        self._address = address
        self._here = here
        self._given = segments
        self._living = living
        self._is_alone = is_alone
        self._on_state = on_state
        self._on_cut = on_cut
        self._retry = retry
        self._own = OwnRoutes(here.vtep)
        self._stale_routes = StaleRoutes(self.table, self.vteps)
        self._departures = Departures(on_gone)
        self._routing = Routing(self.table, self.vteps, segments.learned)
        self.segments: dict[str, Segment] = {}
        self._listeners = Listeners(self._interest_changed)
        self._gobgp: Gobgp | None = None
        self._was_connected = False
        self._is_tried = asyncio.Event()
        self.is_complete = False
        self._has_counted = False
        self._timer: asyncio.TimerHandle | None = None
        self._neighbours = Neighbours()
        self._requested: Targets = frozenset()
        self._calling = asyncio.Lock()
        self._wake = asyncio.Event()
        segments.on_change(self._segments_changed)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_hosts(), name="hosts for BGP")
            tasks.create_task(self._send_when_woken(), name="routes to GoBGP")
            tasks.create_task(self._follow_gobgp(), name="routes from GoBGP")

    async def neighbours(self) -> list[dict[str, Any]]:
        """See report.py. Raises ReachUnavailable while GoBGP is unavailable."""
        async with self._calling:
            if self._gobgp is None:
                raise ReachUnavailable(f"GoBGP at {self._address} can't be reached")
            try:
                peers = await self._gobgp.neighbours(counts_advertised=True)
            except GobgpError as error:
                raise ReachUnavailable(str(error)) from None
        routes = self._stale_routes
        return [*report.neighbours(peers, routes.refused(), malformed=routes.malformed)]

    async def routes(self) -> list[dict[str, Any]]:
        """See report.py."""
        return [*report.routes(self.table, self._importers, self.vteps)]

    @property
    def _importers(self) -> dict[str, Segment | Learner]:
        return {**self.segments, **self._given.routers}

    # -- this host's side

    async def announce(self, *endpoints: Endpoint) -> None:
        """Announce to GoBGP at once, or as soon as it can be reached."""
        self._own.announce(require_own(self._here.name, endpoints))
        self._departures.returned(self._own.places(endpoints, self.segments))
        await self._is_tried.wait()
        await self._send_changes()

    async def withdraw(self, *endpoints: Endpoint) -> None:
        """As `announce`."""
        self._own.withdraw(require_own(self._here.name, endpoints))
        now = asyncio.get_running_loop().time()
        if self._is_alone and self._neighbours.receiving_since > now:
            self._departures.left(self._own.places(endpoints, self.segments), now)
        await self._is_tried.wait()
        await self._send_changes()

    async def own_records(self) -> dict[Place, Endpoint]:
        """Return this host's records. If GoBGP was never reached, only those announced by this run."""
        await self._is_tried.wait()
        return dict(self._own.endpoints)

    async def _send_when_woken(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            await self._send_changes()

    async def _send_changes(self) -> None:
        """Send the differences to GoBGP, if it is connected; after a reconnect everything is compared."""
        async with self._calling:
            gobgp = self._gobgp
            if gobgp is None:
                return
            self.refusals.forget_all("own ")
            announce, withdraw = self._own.difference(self.segments)
            self._on_cut(self._own.cut.values())
            wanted = self._targets()
            wrap, asn = gobgp.wrapping, gobgp.asn
            paths = [encode(route, wrap, withdraw=True) for route in withdraw]
            paths += [encode(self._sequenced(route), wrap) for route in announce]
            paths += [encode_membership(one, asn, wrap) for one in sorted(wanted - self._requested)]
            paths += [
                encode_membership(one, asn, wrap, withdraw=True) for one in sorted(self._requested - wanted)
            ]
            if not paths:
                return
            try:
                refused = await gobgp.send(paths)
            except GobgpError as error:
                log.warning("routes could not be announced, trying again", reason=str(error))
                return
            self._requested = wanted
            self._own.ledger.sent(announce, withdraw)
            for path, reason in refused:
                # The route is tried again at the next event, which may have been late.
                route = decode(path, wrap)
                if route is not None:
                    self.refusals.refuse(f"own {route_name(route.key)}", reason)
                    self._own.ledger.lost(route.key)

    def _sequenced(self, route: Route) -> Route:
        if not isinstance(route, MacRoute):
            return route
        sequence = self.table.next_sequence(route.mac, route.vtep)
        return msgspec.structs.replace(route, sequence=sequence)

    # -- GoBGP's events

    async def _follow_gobgp(self) -> None:
        state = f"GoBGP at {self._address} has not answered yet"
        self._on_state(state)
        async for retry in self._retry():
            gobgp = Gobgp(self._address)
            try:
                await gobgp.open()
                async with aclosing(gobgp.events()) as events:
                    async for arrived in events:
                        await self._receive(gobgp, arrived)
                        if state != "ok" and self._gobgp is gobgp:
                            state = "ok"
                            retry.succeeded()
                            log.info("GoBGP answers", asn=gobgp.asn, routes=len(self.table))
                            self._on_state(state)
            except GobgpError as error:
                if state != str(error):
                    state = str(error)
                    log.warning("GoBGP is unavailable, keeping its routes", reason=state)
                    self._on_state(state)
            finally:
                self._gobgp = None
                self._is_tried.set()
                self._neighbours = Neighbours()
                self._check_neighbours()
                # A call that is under way would end as if its caller were cancelled.
                async with self._calling:
                    await gobgp.close()

    async def _receive(self, gobgp: Gobgp, events: Sequence[pb.WatchEventResponse]) -> None:
        """The first event about routes has the whole table, every other one a change."""
        clock = asyncio.get_running_loop().time
        changes: list[pb.Path] = []
        for event in events:
            if event.HasField("peer"):
                peer = event.peer.peer.state
                if event.peer.type != END_OF_INIT:
                    self._neighbours.update(
                        peer.neighbor_address,
                        is_enabled=gobgp.is_enabled(peer),
                        session=peer.session_state,
                        now=clock(),
                    )
            elif self._gobgp is gobgp:
                changes += event.table.paths
            else:
                await self._begin(gobgp, event.table.paths)
                self._neighbours.begin(is_new=not self._own.ledger.announced, now=clock())
                self._is_tried.set()
        await self._change(gobgp, changes)
        if self._neighbours.take_changed():
            self._check_neighbours()

    async def _begin(self, gobgp: Gobgp, paths: Sequence[pb.Path]) -> None:
        """Read GoBGP's routes first, before any are announced."""
        self._own.begin(gobgp.router_id)
        self._requested = frozenset()
        self._stale_routes.mark_all_stale()
        self.refusals.forget_all("malformed ")
        self._has_counted = False
        await self._change(gobgp, paths)
        self._gobgp = gobgp
        if not self._was_connected:
            self._was_connected = True
            self._own.adopt(self._here.name)
        self._segments_changed()

    async def _change(self, gobgp: Gobgp, paths: Sequence[pb.Path]) -> None:
        """Process changes in portions, with turns for other tasks between them."""
        await self._find_lost_neighbours(gobgp, {path.neighbor_ip for path in paths if path.is_withdraw})
        for start in range(0, len(paths), _PORTION):
            spots: set[Spot] = set()
            for path in paths[start : start + _PORTION]:
                spots |= self._take(path, gobgp.wrapping)
            self._changed(spots)
            if len(paths) > _PORTION:
                await asyncio.sleep(0)

    async def _find_lost_neighbours(self, gobgp: Gobgp, withdrawing: set[str]) -> None:
        """Find out whether a neighbour withdrew its routes or its session ended: GoBGP's events are the same.

        One answer covers all events that arrived before the question.
        """
        for address in withdrawing.difference(NAMELESS):
            if not self._neighbours.is_lost(address):
                peers = await gobgp.neighbours(address)
                if any(
                    gobgp.is_enabled(peer.state) and not is_established(peer.state.session_state)
                    for peer in peers
                ):
                    self._neighbours.lose(address, asyncio.get_running_loop().time())

    def _take(self, path: pb.Path, wrapping: Wrapping) -> set[Spot]:
        try:
            change = decode(path, wrapping)
        except MalformedMessage as error:
            self.refusals.log(f"route from {path.neighbor_ip}", error.reason)
            self._stale_routes.malformed[path.neighbor_ip] += 1
            change = withdrawal_of(path, wrapping)
            if change is not None:  # A route without a readable key names no endpoint.
                self.refusals.report(f"malformed {route_name(change.key)}", error.reason)
        else:
            if change is not None and self._stale_routes.malformed:
                self.refusals.forget(f"malformed {route_name(change.key)}")
        if change is None:
            return set()
        neighbour = LOCAL if path.neighbor_ip in NAMELESS else path.neighbor_ip
        if isinstance(change, Withdrawal):
            if neighbour == LOCAL and self._own.ledger.lost(change.key):
                self._wake.set()  # This host did not withdraw the route: announce it again.
            if self._is_alone and self._neighbours.is_lost(neighbour):
                return self._stale_routes.lost(change.key)
            return self._stale_routes.withdrawn(change.key)
        if neighbour == LOCAL and change.vtep == self._here.vtep:
            self._own.ledger.received(change)
        return self._stale_routes.received(change, neighbour)

    def _check_neighbours(self) -> None:
        """Check which neighbours have sent all routes, and set the timer for the next check."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._gobgp is None:
            self.is_complete = False
            return
        loop = asyncio.get_running_loop()
        now = loop.time()
        was_complete, self.is_complete = self.is_complete, self._neighbours.is_complete(now)
        self._changed(self._stale_routes.settle(self._neighbours, now))
        if self.is_complete and not was_complete:
            self._learn(None)
            self._listeners.mark_changed(set())
            if not self._has_counted:
                self._has_counted = True
                report.log_unused_routes(self.table, self._importers)
        if self._neighbours.receiving_since + RESTART_S <= now:
            self._departures.expire(self._neighbours.receiving_since)
        deadline = self._neighbours.next_deadline(now)
        if deadline is not None:
            self._timer = loop.call_at(deadline, self._check_neighbours)

    def _changed(self, spots: set[Spot]) -> None:
        self.changed.set()
        if spots:
            if self._own.contest(self.table, self.segments, self.vteps, spots):
                self._wake.set()
            self._listeners.mark_changed(spots)
            self._learn(spots)
            self._route()

    def _learn(self, spots: set[Spot] | None) -> None:
        """Pass changed prefixes to this host's routers."""
        learned = self._routing.compare(self._given.routers, spots=spots, is_complete=self.is_complete)
        if learned:
            self._given.learn(learned)

    # -- listeners, and the hosts behind VTEPs

    async def events(self, interest: Interest) -> AsyncGenerator[ReachEvent, None]:
        """See `Reach.events`. Raises ReachUnavailable until GoBGP has been reached once."""
        await self._is_tried.wait()
        if not self._was_connected:
            raise ReachUnavailable(f"GoBGP at {self._address} can't be reached")
        endpoints = EndpointEvents(self.table, self.vteps, interest.confined)
        missed: frozenset[str] = frozenset()
        async with self._listeners.follow(interest) as listener:
            while True:
                spots, networks = await listener.changed_spots(), listener.networks
                for event in endpoints.compare(
                    networks, self.segments, spots=spots, is_complete=self.is_complete
                ):
                    yield event
                missing = networks - endpoints.in_sync
                if missing - missed:
                    yield Away()
                missed = missing

    def _interest_changed(self) -> None:
        self.changed.set()
        self.table.report_only(self._targets())
        self._route()
        self._wake.set()

    def _segments_changed(self) -> None:
        """Complete the segments anew; called when a network or router has changed, and by `_begin`."""
        if self._gobgp is not None:
            asn = self._gobgp.asn
            self.segments = {id: segment.completed(asn) for id, segment in self._given.known.items()}
            self._listeners.mark_changed(set())
            self._learn(None)
            self._interest_changed()

    async def _follow_hosts(self) -> None:
        async with aclosing(self._living()) as hosts:
            async for event in hosts:
                if self.vteps.update(event):
                    self._listeners.mark_changed(None)
                    self._learn(None)
                self._changed(self._stale_routes.recheck())

    def _targets(self) -> Targets:
        """Return the import targets of all networks with listeners, and of routers that learn."""
        networks = self._listeners.networks & self.segments.keys()
        segments = [self.segments[network] for network in networks]
        learned = {target for each in self._given.routers.values() for target in each.imports}
        imported = {target for each in segments for target in each.imports} | learned
        return frozenset(target for target in imported if not is_wildcard(target))

    def _route(self) -> None:
        if self._was_connected:
            self.vteps.route(self.table.vteps(self._targets()))
