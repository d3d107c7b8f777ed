"""Decide which noted connections are admitted, and which are handed back, at a small cost for each.

    each tick      all streams are read in batches --> only a new, changed or ending connection is examined
    each IDLE_NS   a connection is examined anyway --> it is handed back if too few of its packets were fast

An examination costs about as much as ten filtered requests save.
"""

import random
import time
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from plait.features.fastpath.kernel.connections import IDLE_NS, Connection, Stream
from plait.features.fastpath.kernel.programs import KernelPrograms

ADMISSIONS_PER_TICK = 256
LEAST_PACKETS_PER_S = 20
"""The sum of both directions. The programs note a connection from three times that; see kernel.bpf.c."""


class _Review(NamedTuple):
    """A stream's `state` at its last examination, and its connection's fast `packets` at `since_ns`."""

    state: tuple[int, int, bool]
    since_ns: int
    packets: int
    is_ending: bool = False


class Reviews:
    """`zones_of` returns the zones of a connection's ports, and the shared ones. Calls raise OSError."""

    def __init__(
        self,
        programs: KernelPrograms,
        zones_of: Callable[[Connection], tuple[Collection[int], Collection[int]]],
    ) -> None:
        self._programs, self._connections = programs, programs.connections
        self._zones_of = zones_of
        self._last: dict[bytes, _Review] = {}
        self._admissions_left = 0

    def sweep(self, clock_ns: Callable[[], int] = time.monotonic_ns) -> Iterator[None]:
        """Examine the connections that are due, and yield after each."""
        streams, now_ns = self._connections.streams(), clock_ns()
        self._last = {key: review for key, review in self._last.items() if key in streams}
        due = [key for key, stream in streams.items() if self._is_due(key, stream, now_ns)]
        if not due or self._programs.tracker.is_full:
            return
        random.shuffle(due)  # Those that can't be admitted must not always come first.
        self._admissions_left = ADMISSIONS_PER_TICK
        for connection in self._connections.read(due):
            self._examine(connection, clock_ns())
            yield

    def _is_due(self, key: bytes, stream: Stream, now_ns: int) -> bool:
        last = self._last.get(key)
        if last is None or last.is_ending or last.state != _state(stream):
            return True
        return now_ns > min(last.since_ns, stream.left_ns or now_ns) + IDLE_NS

    def _examine(self, connection: Connection, now_ns: int) -> None:
        key, stream = next(iter(connection.streams.items()))
        last = self._last.get(key) or _Review(_state(stream), now_ns, 0)
        is_period_over = now_ns > last.since_ns + IDLE_NS
        packets = self._programs.fast_packets(connection.streams) if is_period_over else None
        if connection.is_over(now_ns) or (is_period_over and _is_slow(connection, packets, last, now_ns)):
            self._connections.hand_back(connection)
            for key in connection.streams:
                self._last.pop(key, None)
            return
        has_changed = any(
            key not in self._last or self._last[key].state != _state(stream)
            for key, stream in connection.streams.items()
        )
        if connection.wants_admission and (has_changed or is_period_over):
            if not self._admissions_left:
                return
            own_zones, shared_zones = self._zones_of(connection)
            if own_zones:
                self._admissions_left -= 1
                self._connections.admit(connection, own_zones, shared_zones)
        # An ended connection is examined at each tick for one period. It may be half closed for days.
        is_ending = connection.has_ended and (has_changed or (last.is_ending and not is_period_over))
        if is_period_over or (is_ending and has_changed):
            last = last._replace(since_ns=now_ns, packets=last.packets if packets is None else packets)
        for key, stream in connection.streams.items():
            self._last[key] = last._replace(state=_state(stream), is_ending=is_ending)


def _state(stream: Stream) -> tuple[int, int, bool]:
    return stream.epoch, stream.generation, stream.is_reset


def _is_slow(connection: Connection, packets: int | None, last: _Review, now_ns: int) -> bool:
    """An admitted connection without valid ways stays, because handing it back would drop packets."""
    if packets is None:
        return not connection.admissions
    recent = packets - last.packets if packets >= last.packets else packets  # A new way counts from 0.
    return recent * 10**9 < LEAST_PACKETS_PER_S * (now_ns - last.since_ns)
