"""One connection to the border's GoBGP: its routes and neighbours, and the routes that it is to announce."""

from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from time import monotonic

from msgspec.structs import replace

from plait.model.routing.route_targets import RETURNED
from plait.reach.evpn.codec import (
    EVPN,
    Provenance,
    Withdrawal,
    decode,
    decode_received,
    encode,
    withdrawal_of,
)
from plait.reach.evpn.gobgp import END_OF_INIT, NAMELESS, Gobgp
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.neighbours import Neighbours, is_established
from plait.reach.evpn.own_routes import Ledger
from plait.reach.evpn.routes import Distinguishers, Key, MacRoute, Route
from plait.reach.evpn.table import Table, route_name
from plait.reach.refusals import Refusals
from plait.wire.errors import MalformedMessage


class Session:
    """`gobgp` is open. `senders`: the neighbour of each route in `table`. Methods raise GobgpError.

    `changed`: the keys of the routes that have changed since the caller emptied it.
    """

    def __init__(self, gobgp: Gobgp, refusals: Refusals, neighbours: Iterable[str]) -> None:
        self.gobgp = gobgp
        self.table = Table(refusals)
        self.senders: dict[Key, str] = {}
        self.changed: dict[Key, None] = {}
        self.has_table = False
        self.distinguishers = Distinguishers(gobgp.router_id)
        self._refusals = refusals
        self._ledger = Ledger()
        self._neighbours = Neighbours()
        self._established: set[str] = set()
        self._sessions_changed = True
        refusals.forget_all("")
        for address in neighbours:  # A new daemon answers before it has read them.
            self._neighbours.update(address, is_enabled=True, session=0, now=monotonic())

    @property
    def is_complete(self) -> bool:
        """Whether all neighbours have sent their routes, or the time to wait for them is over."""
        return self._neighbours.is_complete(monotonic())

    async def follow(self, on_change: Callable[[], None]) -> None:
        """Keep `table` current, until the connection is lost."""
        async with aclosing(self.gobgp.events()) as arrivals:
            async for events in arrivals:
                had_table = self.has_table
                for event in events:
                    self._receive(event)
                if self.changed or not had_table:
                    on_change()

    async def established(self) -> set[str]:
        """Return the neighbours that have a session.

        GoBGP walks all routes of a neighbour to list it, also unrelated ones. So unless a session has
        changed, this only checks that the daemon answers.
        """
        if self._sessions_changed:
            self._sessions_changed = False
            peers = await self.gobgp.neighbours()
            self._established = {
                peer.conf.neighbor_address for peer in peers if is_established(peer.state.session_state)
            }
        else:
            await self.gobgp.ping()
        return self._established

    async def sent_by(self, neighbour: str) -> AsyncGenerator[tuple[Route, Provenance], None]:
        """Yield all routes of a neighbour, also those that GoBGP does not import or prefer."""
        async with aclosing(self.gobgp.received(neighbour, EVPN)) as paths:
            async for path in paths:
                if (received := decode_received(path, self.gobgp.wrapping)) is not None:
                    yield received

    def _receive(self, event: pb.WatchEventResponse) -> None:
        if event.HasField("peer"):
            self._sessions_changed = True
            # Once the table is complete, it stays so: a lost neighbour's routes end with its session.
            if event.peer.type != END_OF_INIT and not self.is_complete:
                peer = event.peer.peer.state
                address, state = peer.neighbor_address, peer.session_state
                self._neighbours.update(address, is_enabled=True, session=state, now=monotonic())
            return
        for path in event.table.paths:
            self._take(path)
        if not self.has_table:
            self.has_table = True
            self._neighbours.begin(is_new=False, now=monotonic())

    def _take(self, path: pb.Path) -> None:
        try:
            change = decode(path, self.gobgp.wrapping)
            if change is not None:
                self._refusals.forget(route_name(change.key))
        except MalformedMessage as error:
            change = withdrawal_of(path, self.gobgp.wrapping)
            if change is not None:
                self._refusals.refuse(route_name(change.key), error.reason)
        if change is not None:
            self.changed[change.key] = None
        if isinstance(change, Withdrawal):
            self.table.remove(change.key)
            self.senders.pop(change.key, None)
            if path.neighbor_ip in NAMELESS:
                self._ledger.lost(change.key)
        elif change is not None:
            self.table.put(change)
            self.senders[change.key] = path.neighbor_ip
            if path.neighbor_ip in NAMELESS:
                self._ledger.received(change)

    async def announce(self, routes: Iterable[Route]) -> list[Route]:
        """Make these the host's routes, and return the new ones. A MAC's `sequence` is only its least."""
        wanted = {route.key: route for route in routes}
        self._ledger.want(("", ""), {key: _with_sequence(route, 0) for key, route in wanted.items()})
        announce, withdraw = self._ledger.difference()
        wrapping = self.gobgp.wrapping
        paths = [encode(route, wrapping, withdraw=True) for route in withdraw]
        paths += [encode(self._outranking(wanted[route.key]), wrapping) for route in announce]
        refused = await self.gobgp.send(paths)
        self._ledger.sent(announce, withdraw)
        self._refusals.forget_all("own ")
        for path, reason in refused:
            if (route := decode(path, wrapping)) is not None:
                self._refusals.refuse(f"own {route_name(route.key)}", reason)
                self._ledger.lost(route.key)
        return [route for route in announce if route.key in self._ledger.announced]

    def sequence_of(self, mac: str, address: str) -> int | None:
        """Return the highest sequence of this host's routes of a MAC; None unless one has the address."""
        own = self._own_routes(mac)
        return max(route.sequence for route in own) if any(route.ip == address for route in own) else None

    def is_marked(self, mac: str) -> bool | None:
        """Return whether this host announces a MAC as `RETURNED`; None if it does not announce it."""
        own = self._own_routes(mac)
        return any(RETURNED in route.targets for route in own) if own else None

    def _own_routes(self, mac: str) -> list[MacRoute]:
        return [route for route in self.table.of_mac(mac) if self.senders[route.key] in NAMELESS]

    def _outranking(self, route: Route) -> Route:
        if not isinstance(route, MacRoute):
            return route
        return _with_sequence(route, max(route.sequence, self.table.next_sequence(route.mac, route.vtep)))


def _with_sequence(route: Route, sequence: int) -> Route:
    return replace(route, sequence=sequence) if isinstance(route, MacRoute) else route
