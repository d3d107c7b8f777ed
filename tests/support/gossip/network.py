"""A network in virtual time, with all faults of real ones; one seed decides them.

loss, duplication       a fraction of all datagrams
delay                   between two bounds, so that packets overtake each other
partition               groups of hosts that can't reach each other
streams                 arrive whole or not at all, later than datagrams
"""

from bisect import insort
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from random import Random

from plait.wire.gossip.encryption import OVERHEAD_BYTES

_SLOTS_PER_S = 1000

DATAGRAM_BYTES = OVERHEAD_BYTES + 42
"""The overhead of a packet besides its messages: encryption, UDP, IPv4, Ethernet."""


@dataclass(frozen=True, kw_only=True)
class Weather:
    """The rates of faults; delays in seconds."""

    loss: float = 0.0
    duplication: float = 0.0
    delay_low_s: float = 0.0001
    delay_high_s: float = 0.002


_Deed = tuple[float, int, Callable[[], None]]


class Clock:
    """Runs functions at their time. `at` returns no handle: an outdated function must notice that itself.

    Thousands of functions wait at any time. So they wait in slots of a millisecond, and only those of the
    present slot are sorted.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self._number = 0
        self._slot = 0
        self._present: list[_Deed] = []
        self._done = 0  # The number of functions in `_present` that have run.
        self._later: dict[int, list[_Deed]] = {}
        self._slots: list[int] = []

    def at(self, when: float, do: Callable[[], None]) -> None:
        when = max(when, self.now)
        self._number += 1
        deed = (when, self._number, do)
        slot = int(when * _SLOTS_PER_S)
        if slot == self._slot:
            insort(self._present, deed, self._done)
        elif (waiting := self._later.get(slot)) is not None:
            waiting.append(deed)
        else:
            self._later[slot] = [deed]
            heappush(self._slots, slot)

    def run_until(self, end: float, is_over: Callable[[], bool] | None = None) -> bool:
        """Let time pass; return True as soon as `is_over` is true after an event."""
        while self._advance(end):
            self.now, _, do = self._present[self._done]
            self._done += 1
            do()
            if is_over is not None and is_over():
                return True
        self.now = end
        return is_over is not None and is_over()

    def _advance(self, end: float) -> bool:
        """Whether there is anything left to do until then; it is the first of the present slot."""
        if self._done == len(self._present):
            if not self._slots or self._slots[0] > int(end * _SLOTS_PER_S):
                return False
            self._slot = heappop(self._slots)
            self._present, self._done = self._later.pop(self._slot), 0
            self._present.sort()
        return self._present[self._done][0] <= end


class Network:
    """Carries packets between addresses; `sent_bytes` by sender."""

    def __init__(self, clock: Clock, random: Random, weather: Weather) -> None:
        self.weather = weather
        self.sent_bytes: dict[str, int] = {}
        self._clock = clock
        self._random = random
        self._side: dict[str, int] = {}

    def part(self, *sides: Iterable[str]) -> None:
        """Cut the network: addresses of different sides can't reach each other; all others can."""
        self._side = {address: number for number, side in enumerate(sides) for address in side}

    def heal(self) -> None:
        self._side = {}

    def is_cut(self, source: str, target: str) -> bool:
        """Whether no packet from one address arrives at the other."""
        one, other = self._side.get(source), self._side.get(target)
        return one != other and one is not None and other is not None

    def connects(self, source: str, target: str) -> bool:
        """Whether the first packet of a connection and its answer arrive: TCP sends neither again soon."""
        loss = self.weather.loss
        is_lost = loss and (self._random.random() < loss or self._random.random() < loss)
        return not is_lost and not self.is_cut(source, target)

    def carry(
        self,
        source: str,
        target: str,
        packets: tuple[bytes, ...],
        is_stream: bool,
        deliver: Callable[[str, str, bytes], None],
    ) -> None:
        """Bring these packets to `deliver`, if they arrive, with both addresses."""
        size = DATAGRAM_BYTES * len(packets)
        for data in packets:
            size += len(data)
        self.sent_bytes[source] = self.sent_bytes.get(source, 0) + size
        if self._side and self.is_cut(source, target):
            return
        weather, random = self.weather, self._random.random
        spread_s = weather.delay_high_s - weather.delay_low_s
        if is_stream:
            arrival = self._clock.now + 3 * weather.delay_high_s
            for data in packets:
                self._clock.at(arrival, partial(deliver, source, target, data))
            return
        for data in packets:
            if weather.loss and random() < weather.loss:
                continue
            for _ in range(2 if weather.duplication and random() < weather.duplication else 1):
                arrival = self._clock.now + weather.delay_low_s + spread_s * random()
                self._clock.at(arrival, partial(deliver, source, target, data))
