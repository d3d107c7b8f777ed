"""Wait for the agent of an endpoint's host, which admits busy connections beside the kernel's datapath."""

import struct
import time
from collections.abc import Callable, Mapping
from contextlib import suppress

from tests.lab.fast_path.histories.ageing import age, maps_of

from plait.features.fastpath.bpf.libbpf import Map
from plait.features.fastpath.kernel.connections import IDLE_NS, Connection, Connections
from plait.features.fastpath.kernel.programs import ENTERING
from plait.lab.endpoint import Endpoint
from plait.lab.waiting import wait_until

_LEARNS, _METER = struct.Struct("=20xI"), struct.Struct("=IIII")
BUSY_PACKETS, PERIOD_BITS = 64, 31
_CLOCK_MONOTONIC_COARSE = 6


def programs_clock_ns() -> int:
    """Read the clock of `bpf_ktime_get_coarse_ns`, which is some milliseconds behind `time.monotonic_ns`."""
    return time.clock_gettime_ns(_CLOCK_MONOTONIC_COARSE)


def wait_learning(beside: Endpoint) -> None:
    def learns() -> bool:
        with suppress(OSError), maps_of(beside, *ENTERING) as maps:
            return _LEARNS.unpack_from(maps["settings"].get(bytes(4))) != (0,)
        return False

    wait_until(learns, "the programs learn", timeout_s=60, every_s=0.1)


def wait_admitted(beside: Endpoint, since_ns: int) -> None:
    def is_waiting(connection: Connection) -> bool:
        return connection.wants_admission and all(
            each.left_ns > since_ns for each in connection.streams.values()
        )

    _wait_for_none(beside, is_waiting, "busy connections are admitted")


def assume_busy(meters: Map) -> None:
    """Let all flows that have sent a packet count as busy in the last period and in this one."""
    for place, meter in meters.snapshot().items():
        created, period, *_ = _METER.unpack(meter)
        if period:
            meters.put(place, _METER.pack(created, programs_clock_ns() >> PERIOD_BITS, BUSY_PACKETS, True))


def assume_busy_beside(endpoint: Endpoint) -> None:
    with suppress(FileNotFoundError), maps_of(endpoint, *ENTERING) as maps:
        assume_busy(maps["meters"])


def age_connections(maps: Mapping[str, Map], seconds: int) -> None:
    seconds = min(seconds, IDLE_NS // 10**9 + 1)  # The machine may have booted a moment ago.
    age(maps["ways"], (24,), seconds)
    age(maps["streams"], (0, 8), seconds)


def rest(beside: Endpoint, seconds: int) -> None:
    if beside.host.agent is not None:
        wait_learning(beside)
    # An agent that has stopped has removed its programs.
    with suppress(FileNotFoundError), maps_of(beside, *ENTERING) as maps:
        age_connections(maps, seconds)
    now_ns = time.monotonic_ns()
    if beside.host.agent is not None:
        _wait_for_none(beside, lambda each: each.is_over(now_ns), "idle connections are handed back")


def _wait_for_none(beside: Endpoint, condition: Callable[[Connection], bool], what: str) -> None:
    with maps_of(beside, *ENTERING) as maps:
        wait_until(lambda: not any(map(condition, Connections(maps, None))), what, every_s=0.1)
