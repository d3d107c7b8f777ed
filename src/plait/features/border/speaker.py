"""A host's BGP while it has neighbours: it runs GoBGP, and exchanges routes between that and the view.

Each pass takes the changed routes of neighbours, and computes the host's own anew. The pause after a pass
grows with its duration, so an unsteady fabric takes a bounded share of the agent's time.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import aclosing
from functools import partial
from itertools import islice
from time import CLOCK_BOOTTIME, clock_gettime, monotonic, process_time
from typing import Any

import structlog

from plait.agent.api.calls import NotNow
from plait.agent.driver import Driver
from plait.agent.evpn_segments import network_segments, open_by_derived_target
from plait.agent.faults import first_faults
from plait.features.border import faults
from plait.features.border.announcements import BorderAnnouncements
from plait.features.border.daemon import AddressMissing, Daemon, DaemonUnusable
from plait.features.border.exports import own_routes
from plait.features.border.imports import Imports, Refusal, Scope, Underlay
from plait.features.border.model import HOLD_S, BgpNeighbour
from plait.features.border.moves import LastingDuplicates, given_up, returned_macs
from plait.features.border.options import BorderOptions
from plait.features.border.probes import BorderProbes
from plait.features.border.rejected import RejectedRoutes
from plait.features.border.session import Session
from plait.features.border.view import foreign_records
from plait.model.entities import Endpoint, LiveHost, Network, Port
from plait.model.health.faults import Fault
from plait.model.routing.border import ForeignPrefix, ForeignVtep
from plait.model.routing.route_targets import RETURNED, excess_targets, private_target
from plait.model.routing.routers import Router
from plait.model.underlay.mesh import Encryption
from plait.net.ip.source_address import source_towards
from plait.net.processes.watchdog import Helper, Watchdog
from plait.reach.api import all_upgraded
from plait.reach.evpn import report
from plait.reach.evpn.gobgp import Gobgp, GobgpError, wait_for_answer
from plait.reach.evpn.routes import Key, MacRoute, Segment
from plait.reach.evpn.table import Table
from plait.reach.evpn.vteps import Vteps
from plait.reach.hosts import HostUp
from plait.reach.refusals import Refusals
from plait.runtime.retry import Retry
from plait.runtime.tasks import next_tick, until_one_ends, wait_until
from plait.runtime.threads import to_its_end
from plait.store import keys
from plait.store.follow import Changes, Full, follow
from plait.store.kinds import object_at

log = structlog.get_logger("plait.border")

_CHECK_EVERY_S = 1.0
_LEAST_PAUSE_S, _PAUSE_PER_WORK = 0.02, 4
_SESSIONS, _ROUTES, _TARGETS = "bgp sessions", "bgp routes", "bgp targets"
_HANGS = "bgp hangs"
_Peering = tuple[str, int, int]


class Speaker:
    """Speaks at the address `vtep`, with those that `neighbours` returns.

    The events are set when the view, or its subnets, have changed. `on_sessions` gets whether any
    neighbour has a session, after each check.
    """

    def __init__(
        self,
        driver: Driver,
        vtep: str,
        neighbours: Callable[[], list[BgpNeighbour]],
        changed: asyncio.Event,
        subnets_changed: asyncio.Event,
        *,
        on_sessions: Callable[[bool], None],
    ) -> None:
        self._on_sessions = on_sessions
        self._driver = driver
        self._engine = driver.engine
        self._vtep = vtep
        self._neighbours = neighbours
        self._changed = changed
        self._subnets_changed = subnets_changed
        self._daemon = Daemon(driver.config.socket)
        self._refusals = driver.engine.faults.refusals("bgp")
        self._session: Session | None = None
        self._up: set[_Peering] = set()
        self._stored_networks: dict[str, Network] = {}
        self._names: dict[str, Network | Router] = {}
        self._limit = driver.config.of(BorderOptions).bgp_max_routes
        self._imports = Imports(Scope({}, {}, Underlay("")), ())
        self._imported_from: Session | None = None
        self._overlaps: faults.Overlaps | None = None
        self._duplicates = LastingDuplicates()
        self._rejected = RejectedRoutes()

    async def run(self) -> None:
        """Run until cancelled. GoBGP goes on afterwards."""
        self._engine.faults.set(_SESSIONS, *map(self._fault_of, self._neighbours()))
        helper = Helper("GoBGP", partial(wait_for_answer, self._daemon.api), lambda: self._daemon.process)
        watchdog = Watchdog(lambda: [helper], partial(self._engine.faults.set, _HANGS))
        try:
            await until_one_ends(self._keep_daemon(), self._follow_networks(), watchdog.run())
        finally:
            self._refusals.forget_all("")
            for source in (_HANGS, _SESSIONS, _ROUTES, _TARGETS):
                self._engine.faults.clear(source)

    # -- GoBGP

    async def _keep_daemon(self) -> None:
        # Only at a start, as with the resolver and `wireguard-go`, because the host's sessions end with it.
        await to_its_end(self._daemon.stop_if_outdated)
        async for retry in Retry(first_s=0.2, last_s=2.0):
            gobgp = Gobgp(self._daemon.api, timeout_s=HOLD_S)
            try:
                await self._configure_daemon()
                await gobgp.open()
                retry.succeeded()
                addresses = [neighbour.address for neighbour in self._neighbours()]
                session = self._session = Session(gobgp, self._refusals, addresses)
                await until_one_ends(
                    session.follow(self._changed.set),
                    self._exchange(session),
                    self._check_sessions(session),
                    self._rejected.follow(session, lambda: self._imports.scope, self._changed.set),
                )
            except AddressMissing:
                # It equals the port's fault, so it shows once. It lasts until the sessions are checked.
                self._engine.faults.set(_SESSIONS, faults.ADDRESS_MISSING(address=self._vtep))
                self._on_sessions(False)
            except (GobgpError, DaemonUnusable, OSError) as error:
                self._engine.faults.set(_SESSIONS, faults.DAEMON.quoting(error))
                self._on_sessions(False)
            finally:
                self._session, self._up = None, set()
                self._driver.parts.get(BorderProbes).announced = ()
                await gobgp.close()
            self._import_routes(None)  # A target that was removed closes also without GoBGP.

    async def _configure_daemon(self) -> None:
        if neighbours := self._neighbours():
            scope = self._scope() if self._imported_from is None else self._imports.scope
            await to_its_end(partial(self._daemon.ensure, self._vtep, neighbours, scope.targets))

    async def _check_sessions(self, session: Session) -> None:
        was_complete, was_up = False, set[str]()
        earlier = latest = self._neighbours()
        while True:
            up = await session.established()
            for address in up - was_up:
                self._daemon.endings.pop(address, None)
                log.info("BGP session is up", neighbor=address)
            for address in was_up - up:
                log.warning("BGP session is down", neighbor=address)
            was_up = up
            self._on_sessions(bool(up))
            # GoBGP reloads in the background, so it may still list the session of a replaced setting.
            self._up = {_peering(neighbour) for neighbour in earlier if neighbour.address in up}
            self.report_sessions()
            if session.is_complete and not was_complete:
                was_complete = True
                self._changed.set()
            await next_tick(_CHECK_EVERY_S)
            earlier, latest = latest, self._neighbours()
            await self._configure_daemon()

    def report_sessions(self) -> None:
        """Report the neighbours that have no session with their present settings, such as a new one."""
        if self._session is not None:  # Otherwise the host has a fault until GoBGP answers.
            down = (neighbour for neighbour in self._neighbours() if _peering(neighbour) not in self._up)
            self._engine.faults.set(_SESSIONS, *self._first(map(self._fault_of, down)))

    def _first(self, found: Iterator[Fault]) -> list[Fault]:
        """The count of the other faults is a new problem, so it waits until all hosts are upgraded."""
        if all_upgraded(self._engine.view.all(LiveHost)):
            return first_faults(found, faults.MAX_OF_KIND)
        return list(islice(found, faults.MAX_OF_KIND))

    def _fault_of(self, neighbour: BgpNeighbour) -> Fault:
        ending, is_alone = (
            self._daemon.endings.get(neighbour.address),
            self._engine.view.count(BgpNeighbour) == 1,
        )
        is_chosen = self._driver.config.of(BorderOptions).address is not None
        source = None if is_chosen else source_towards(neighbour.address)
        fault = faults.no_session(neighbour, ending, vtep=self._vtep, is_alone=is_alone, source=source)
        return fault if self._daemon.listens else faults.without_listener(fault, self._vtep)

    # -- routes

    async def _follow_networks(self) -> None:
        """Follow the shared networks that have no port here, because their addresses are reported, too."""
        async with aclosing(follow(self._driver.store, keys.NETWORKS)) as events:
            async for event in events:
                match event:
                    case Full(_, items):
                        self._take_networks(dict.fromkeys(self._stored_networks) | dict(items))
                    case Changes(items=changed):
                        self._take_networks(changed)

    def _take_networks(self, records: Mapping[str, bytes | None]) -> None:
        for key, value in records.items():
            if object_at(key) is Network:
                self._stored_networks.pop(key, None)
                network = self._refusals.decode(Network, key, value)
                if network is not None and network.is_shared:
                    self._stored_networks[key] = network
                self._changed.set()

    async def _exchange(self, session: Session) -> None:
        while True:
            await wait_until(self._changed, self._duplicates.deadline if session.has_table else None)
            self._changed.clear()
            if not session.has_table:
                continue
            began = process_time()
            self._import_routes(session)
            networks = self._imports.scope.networks
            view, uptime_s = self._engine.view, clock_gettime(CLOCK_BOOTTIME)
            returned = partial(
                returned_macs,
                view,
                is_marked=session.is_marked,
                uptime_s=uptime_s,
                is_complete=session.is_complete,
            )
            routes = [*own_routes(view, networks, self._vtep, session.distinguishers, returned_in=returned)]
            pause_s = _LEAST_PAUSE_S + _PAUSE_PER_WORK * (process_time() - began)
            new = [
                route
                for route in await session.announce(routes)
                if isinstance(route, MacRoute) and route.ip and RETURNED not in route.targets
            ]
            if session.is_complete:  # Until then, the neighbours may lack this host's routes.
                self._driver.parts.get(BorderProbes).announced = {route.vni for route in routes}
            for vni in {route.vni for route in new}:
                addresses = {route.ip for route in new if route.vni == vni}
                self._driver.parts.get(BorderAnnouncements).announce(vni, addresses)
            await asyncio.sleep(pause_s)

    def _scope(self) -> Scope:
        """Return the networks and routers as BGP sees them, and report those with a derived target."""
        view, config = self._engine.view, self._driver.config
        known = {network.id: network for network in (*self._stored_networks.values(), *view.all(Network))}
        asn = next((neighbour.local_asn for neighbour in self._neighbours()), 0)
        overlays = [network for network in known.values() if network.physical is None]
        segments = network_segments(view, overlays, derives=lambda network: False)
        networks = {id: segment.completed(asn) for id, segment in segments.items()}
        routers = {router.id: _segment_of(router) for router in view.all(Router)}
        members = {address for host in view.all(LiveHost) for address in (*host.vteps, host.border)}
        underlay = Underlay(self._vtep, members, None if config.encryption is Encryption.OFF else config.mesh)
        self._names = {**known, **{router.id: router for router in view.all(Router)}}
        excess = (message for owner in self._names.values() for message in excess_targets(owner))
        unsent = self._first(map(faults.TOO_MANY_TARGETS.quoting, excess))
        self._engine.faults.set(_TARGETS, *open_by_derived_target(overlays, segments), *unsent)
        return Scope(networks, routers, underlay)

    def _import_routes(self, session: Session | None) -> None:
        """Update the view's foreign records. Only a new scope or session takes a walk of the table."""
        view, scope = self._engine.view, self._scope()
        if session is None or session is not self._imported_from or scope != self._imports.scope:
            routes = () if session is None else session.table
            self._imports = Imports(scope, routes, foreign_records(view), limit=self._limit)
            self._imported_from = session
        else:
            for key in session.changed:
                self._imports.update(key, session.table.get(key))
        if session is not None:
            session.changed.clear()
        macs = {port.mac for port in view.all(Port)} | {member.mac for member in view.all(Endpoint)}
        changes = self._imports.take_changes(
            is_complete=session is not None and session.is_complete, members=macs
        )
        self._engine.change(changes)
        if session is not None:
            self._engine.change(given_up(view, session.sequence_of))
        if self._overlaps is None or self._subnets_changed.is_set():
            self._subnets_changed.clear()
            self._overlaps = faults.Overlaps(view)
        self._overlaps.update(change.id for change in changes if change.type is ForeignPrefix)
        kinds = (
            self._unused_routes(),
            iter(self._duplicates.filter(faults.duplicates(view), monotonic())),
            faults.hidden_gateways(view),
            faults.doubtful_gateways(view),
            faults.other_default_routes(view),
            faults.shared_address(view, self._driver.config.of(BorderOptions).address),
            faults.small_mtus(view),
            iter(self._overlaps),
        )
        self._engine.faults.set(_ROUTES, *(fault for kind in kinds for fault in self._first(kind)))

    def _unused_routes(self) -> Iterator[Fault]:
        if self._imports.waiting:
            yield faults.TOO_MANY_ROUTES(limit=self._limit)
        view, refusals = self._engine.view, {*self._imports.refusals}
        if all_upgraded(view.all(LiveHost)):
            connected = {foreign.segment for foreign in view.all(ForeignVtep)}
            refusals.update(self._rejected.faulty(self._imports.scope.shared, connected))
        else:  # Those with their own remedy are new problems.
            refusals = {refusal for refusal in refusals if not refusal.remedy}
        yield from faults.refused_routes(refusals, self._names)

    # -- `plait bgp`

    async def neighbour_rows(self) -> list[dict[str, Any]]:
        """Return the rows of `plait bgp neighbors`. Raises NotNow."""
        session = self._connected()
        try:
            peers = await session.gobgp.neighbours(counts_advertised=True)
            addresses = [peer.conf.neighbor_address for peer in peers]
            counts = {address: await self._count_unused(session, address) for address in addresses}
        except GobgpError as error:
            raise NotNow(str(error)) from None
        rows = [*report.neighbours(peers, {})]
        for row in rows:
            row["refused"], own = counts[row["neighbor"]]
            row["accepted"] = row["received"] and max(0, row["received"] - row["refused"] - own)
        return rows

    async def _count_unused(self, session: Session, neighbour: str) -> tuple[int, int]:
        """Return the numbers of a neighbour's refused routes, and of this cluster's own that it has sent."""
        imports = self._imports
        listing = await self._rejected.listing(session, neighbour, imports.scope)
        keys, unused = {route.key for route in listing.routes}, (*imports.refused, *imports.waiting)
        # The session's table has only one sender of each route.
        refused = {key for key in unused if key in keys or session.senders.get(key) == neighbour}
        return len(refused.union(listing.refused)), listing.own

    async def route_rows(self) -> list[dict[str, Any]]:
        """Return the rows of `plait bgp routes`. Raises NotNow."""
        session, view, scope = self._connected(), self._engine.view, self._scope()
        table, refused = Table(Refusals()), dict[Key, Refusal]()
        try:
            for peer in await session.gobgp.neighbours():
                listing = await self._rejected.listing(session, peer.conf.neighbor_address, scope)
                refused |= listing.refused
                for route in listing.routes:
                    table.put(route)
        except GobgpError as error:
            raise NotNow(str(error)) from None
        for route in session.table:
            table.put(route)
        refused |= Imports(scope, session.table).refused
        vteps = Vteps(LiveHost(name=view.host, vtep=self._vtep))
        for host in view.all(LiveHost):
            vteps.update(HostUp(LiveHost(name=host.name, vtep=host.border or host.vtep)))
        table.refused = {key: refusal.reason for key, refusal in refused.items()}
        table.refused |= dict.fromkeys(self._imports.waiting, "it is beyond option bgp_max_routes")
        rows = [*report.routes(table, {**scope.networks, **scope.routers}, vteps)]
        for row in rows:
            row["network"] = row["network"] and self._names[row["network"]].name
        return rows

    def _connected(self) -> Session:
        if self._session is None:
            raise NotNow("this host's GoBGP does not answer", "'plait status' says why")
        return self._session


def _peering(neighbour: BgpNeighbour) -> _Peering:
    """Return the settings whose change ends a session."""
    return neighbour.address, neighbour.asn, neighbour.local_asn


def _segment_of(router: Router) -> Segment:
    named, private = frozenset(router.import_targets), private_target(router.id)
    return Segment(vni=router.vni, imports=named | {private}, named=named, private=private)
