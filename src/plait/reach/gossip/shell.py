"""The state machine with sockets and a clock: sends its packets, runs its timers, passes its events on."""

import asyncio
import random
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial

import structlog

from plait.net.transport.gossip import GossipSockets
from plait.reach.gossip.authors import Authors
from plait.reach.gossip.knowledge import Contradicted, Event, Unsigned
from plait.reach.gossip.log import Change
from plait.reach.gossip.node import Node
from plait.reach.gossip.options import Timing
from plait.runtime.tasks import first_tick
from plait.wire.errors import MalformedMessage
from plait.wire.gossip.encryption import Refused

log = structlog.get_logger("plait.gossip")

_MOST_LOGGED = 1000
_EARLIEST_MS = 1_767_225_600_000
"""The year 2026. An earlier clock is wrong for certain, and must not make this host refuse the others."""


def _wall_clock_ms() -> int:
    return max(time.time_ns() // 1_000_000, _EARLIEST_MS)


class Gossip:
    """One host on the wire. `refused` counts packets that were refused, by reason.

    `on_events` gets the events after every change.
    """

    def __init__(
        self,
        host: str,
        on_events: Callable[[list[Event]], None],
        *,
        authors: Authors,
        timing: Timing | None = None,
    ) -> None:
        self.host = host
        self.refused: dict[str, int] = {}
        self.node: Node | None = None
        self.listens = asyncio.Event()
        self._authors = authors
        self._timing = timing
        self._on_events = on_events
        self._sockets = GossipSockets(self._receive, self._refuse)
        self._sockets.is_doubted = lambda source: source in authors.confined_addresses
        self._alarm: asyncio.TimerHandle | None = None
        self._logged: set[tuple[str, str]] = set()

    @property
    def address(self) -> str:
        """Where it listens; "" before `open`."""
        return self._sockets.address

    async def open(self, address: str, port: int, seeds: Iterable[str] = (), *, bind: str = "") -> Node:
        """Listen, and look for others at `seeds`. Raises OSError."""
        await self._sockets.open(address, port, bind=bind)
        self.node = Node(
            self.host,
            self._sockets.address,
            authors=self._authors,
            now_ms=_wall_clock_ms(),
            random=random.Random(),
            now=self.now,
            seeds=seeds,
            timing=self._timing,
            probes_from=first_tick(asyncio.get_running_loop()),
        )
        self.listens.set()
        self.go_on()
        return self.node

    async def close(self) -> None:
        """Close without any message, as if the host had died; `part` announces the end."""
        if self._alarm is not None:
            self._alarm.cancel()
        self.node = None
        await self._sockets.close()

    async def part(self, *, rests_s: float) -> None:
        """See `Node.part`. The message is sent twice, because datagrams may be lost."""
        if self.node is None:
            return
        for _ in range(2):
            self.node.part(self.now, rests_s=rests_s)
            self.go_on()
            await asyncio.sleep(0.02)

    def set_keys(self, keys: Sequence[bytes]) -> None:
        """Replace the key ring."""
        self._sockets.set_keys(keys)

    @property
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    # -- out

    def describe(self, records: Iterable[Change]) -> None:
        if self.node is not None:
            self.node.describe(records, self.now)
            self.go_on()

    def take_part(self, topics: frozenset[str]) -> None:
        if self.node is not None:
            self.node.take_part(topics, self.now)
            self.go_on()

    def write(self, topic: str, changes: Iterable[Change]) -> None:
        if self.node is not None:
            self.node.write(topic, changes, self.now)
            self.go_on()

    def declare_whole(self) -> None:
        if self.node is not None:
            self.node.declare_whole(self.now)
            self.go_on()

    def go_on(self) -> None:
        """Do all that is due, and set the timer for the next deadline."""
        node, now = self.node, self.now
        if node is None:
            return
        node.set_clock(_wall_clock_ms(), now)
        while node.next_deadline() <= now:
            node.tick(now)
        for out in node.take_output():
            self._sockets.send(out.address, out.packets, is_stream=out.is_stream)
        for host, address in node.take_knocks():
            self._sockets.knock(address, partial(self._host_lives, host))
        if events := node.take_events():
            self._count_refused_logs(events)
            self._on_events(events)
        # A listener may have changed the node, or ended it.
        if self.node is not None:
            self._wake_at(node.next_deadline())

    def _wake_at(self, deadline: float) -> None:
        """Move the alarm also to a later time, or each answered ping would wake the process once more."""
        if self._alarm is not None:
            if self._alarm.when() == deadline:
                return
            self._alarm.cancel()
        self._alarm = asyncio.get_running_loop().call_at(deadline, self._wake)

    def _wake(self) -> None:
        self._alarm = None
        self.go_on()

    def _host_lives(self, host: str) -> None:
        if self.node is not None:
            self.node.host_lives(host, self.now)

    # -- in

    def _receive(self, data: bytes, address: str) -> None:
        if self.node is None:
            return
        try:
            self.node.receive(data, address, self.now)
        except MalformedMessage as error:
            self._count("malformed", address, str(error))
        self.go_on()

    def _refuse(self, reason: Refused, address: str) -> None:
        self._count(reason.name.lower().replace("_", " "), address, reason.value)

    def _count(self, kind: str, address: str, reason: str) -> None:
        """Count a refused packet, and log the first one of each host."""
        self.refused[kind] = self.refused.get(kind, 0) + 1
        source = address.rpartition(":")[0]
        if (kind, source) not in self._logged and len(self._logged) < _MOST_LOGGED:
            self._logged.add((kind, source))
            log.warning(
                "gossip message refused, ignoring it",
                source=ascii(source)[1:-1],
                reason=ascii(reason)[1:-1][:200],
            )

    def _count_refused_logs(self, events: Iterable[Event]) -> None:
        for event in events:
            if isinstance(event, Contradicted):
                self._count(
                    "contradicted",
                    event.source,
                    "it had records of this host that this host does not announce, forged or from an earlier "
                    "life: this host's own records replace them",
                )
            elif isinstance(event, Unsigned):
                self._count(
                    "unsigned",
                    event.source,
                    f"it sent records of host {event.owner!r} that the known key of that host did not sign",
                )
