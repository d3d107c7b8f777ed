"""The guard, which rate-limits an endpoint whose own device is on the switch. See shares.bpf.h.

A device is named by its index. Calls raise OSError; those for a device take the kernel's lock of all devices.

Per-endpoint and per-project rate limits of the frames that the switch gets.

See shares.bpf.h, whose structures are packed here. Calls raise OSError.

The limits are fixed rates. Refunds for answers would let a loop of connections to a willing server keep a
whole burst in the common queues. TCP segments other than SYN are never dropped, because a server may wake
100,000 idle connections at once. A port's debt bars it from up to half of its project's burst, so calm ports
pass beside several that flood.

The kernel's datapath gets ten times the first packets: 20,000 a second is more than a client opens over a
bare veth pair, and less than a third of the entries that one port has to leave in the tracker.

Limits: flows of protocols other than TCP, UDP and ICMP, or behind an IPv6 extension header, are one flow for
each pair of addresses. Complete datagrams in fragments are no first packets. A host remembers the latest
262,144 flows other than TCP, or 32,768 in userspace; the next packet of a forgotten flow counts as a first
one.
"""

import socket
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from enum import IntEnum
from hashlib import blake2b
from ipaddress import IPv4Network, ip_network
from struct import Struct
from typing import NamedTuple, Self

from plait.features.fastpath.bpf.libbpf import (
    OBJECT,
    PRIORITY,
    BpfObject,
    Direction,
    ProgramSubset,
    detach,
    left_maps,
)
from plait.model.recent import memo

LEASE_S = 60
"""The guard drops frames for this long after an agent has last renewed it."""

_FRAMES = Direction.INGRESS, PRIORITY + 1
_ANSWERS = Direction.EGRESS, PRIORITY + 2
"""The places on a device, which are the same in all versions."""
_MAPS = dict.fromkeys(("rates", "budgets", "projects", "sources", "running", "datagrams", "lease"))
_IN_USERSPACE = ProgramSubset(("guard_socket", "guard_answers"), _MAPS)
_IN_KERNEL = ProgramSubset(("guard", "guard_answers"), _MAPS | {"running": 262_144, "datagrams": 32_768})
"""It knows as many flows as the kernel's connection tracker usually holds."""
_ONLY, _UNTIL = bytes(4), Struct("=Q")


class Guard:
    """The guard's programs among `programs`. They drop nothing until they are renewed."""

    def __init__(self, programs: BpfObject) -> None:
        self.shares = RateLimitMaps(programs)
        self._programs = programs
        self._lease = programs.map("lease")

    @classmethod
    def alone(cls, *, is_kernel: bool) -> Self:
        """Load the guard for a datapath, without the fast path."""
        return cls(BpfObject(OBJECT, _IN_KERNEL if is_kernel else _IN_USERSPACE))

    def renew(self, lease_s: float = LEASE_S) -> None:
        """Renew the lease during which the guard drops frames."""
        self._lease.put(_ONLY, _UNTIL.pack(time.monotonic_ns() + int(lease_s * 1e9)))

    @property
    def for_socket(self) -> int:
        """The descriptor of the filter that the userspace datapath's socket of each device needs."""
        return self._programs.descriptor("guard_socket")

    def attach(self, device: int, *, is_kernel: bool) -> None:
        """Give a device the programs, in place of an earlier agent's."""
        self._programs.attach_egress(device, "guard_answers", _ANSWERS[1])
        if is_kernel:
            self._programs.attach(device, "guard", *_FRAMES)


def remove(device: int) -> None:
    """Remove any agent's guard from a device. A missing guard is not an error."""
    detach(device, *_FRAMES)
    detach(device, *_ANSWERS)


def stop_left(devices: Iterable[str]) -> None:
    """End the lease of an earlier agent's guard, if one of these devices (names) has it.

    It would take answers for first packets, once the next guard notes them in maps of its own.
    """
    for device in devices:
        with suppress(OSError, KeyError):
            left = left_maps(socket.if_nametoindex(device), *_ANSWERS)
            try:
                left["lease"].put(_ONLY, _UNTIL.pack(0))
                return
            finally:
                for each in left.values():
                    each.close()


class FrameClass(IntEnum):
    """The kinds of frames that have a limit each. `NEW_WAYS` limits a map's entries, and drops nothing."""

    FIRST_PACKETS = 0
    NAMES = 1
    NEIGHBOURS = 2
    DHCP = 3
    FOREIGN = 4
    FRAGMENTS = 5
    NEW_WAYS = 6


REASONS = {
    share: f"flood_of_{share.name.lower()}" for share in FrameClass if share is not FrameClass.NEW_WAYS
}
"""The names of the counters of dropped frames."""

BURST_S = 1
"""An endpoint may send this many seconds' frames at once, about as many as the switch's socket holds."""
_FRAGMENTS_BURST_S = 20
"""Several datagrams of 64 KB are incomplete at the same time, with 46 fragments each."""
_TIMES_RARER = {FrameClass.DHCP: 20, FrameClass.FOREIGN: 20, FrameClass.FRAGMENTS: 80}
"""Relative to first packets. By default, fewer than the switch's 1,000 fragments wait there for 15 s."""
KERNEL_TIMES = 10
"""The factor on the limits in the kernel's datapath, which forwards first packets and queries itself."""
LENIENT_S = 10
"""For this long, new programs treat an existing endpoint's unknown flows as established."""

_NUMBER, _RATE, _SOURCE = Struct("=I"), Struct("=QQQQ"), Struct("=II16s")
_BUDGET, _PROJECT = Struct(f"={len(FrameClass)}Q{len(FrameClass)}QQ8s"), Struct(f"={len(FrameClass)}Q")
_MAPPED = 0xFFFF << 32


class Rates(NamedTuple):
    """First packets a second in the userspace datapath, of a port and of a project. 0: no limit."""

    port_per_s: int
    project_per_s: int


class _Bound(NamedTuple):
    prefixes: frozenset[str]
    project: bytes


class RateLimitMaps:
    """The rate limits in the maps of `programs`. An endpoint is named by the index of its own device.

    Projects have limits only while there are endpoints of several.
    """

    def __init__(self, programs: BpfObject) -> None:
        self._rates, self._budgets = programs.map("rates"), programs.map("budgets")
        self._sources, self._projects = programs.map("sources"), programs.map("projects")
        self._bounds: dict[int, _Bound] = {}
        self._endpoints_of = Counter[bytes]()
        self._bounded_projects: set[bytes] = set()

    def set_rates(self, rates: Rates, *, is_kernel: bool = False, frees_flows: bool = False) -> None:
        """Set the rates of all kinds of frames, which follow from those of first packets.

        `frees_flows`: first packets and DNS queries have no limit.
        """
        dropped = self.dropped_of_all()
        for share in FrameClass:
            is_of_flows = share in (FrameClass.FIRST_PACKETS, FrameClass.NAMES)
            faster = KERNEL_TIMES if is_kernel and is_of_flows else 1
            own = Rates(0, 0) if is_of_flows and frees_flows else rates
            costs_ns = (per_s and _TIMES_RARER.get(share, 1) * 10**9 // (faster * per_s) for per_s in own)
            burst_s = _FRAGMENTS_BURST_S if share is FrameClass.FRAGMENTS else BURST_S
            count = dropped[REASONS[share]] if share in REASONS else 0
            self._rates.put(_NUMBER.pack(share), _RATE.pack(*costs_ns, burst_s * 10**9, count))

    def bound(self, device: int, prefixes: Iterable[str], project: str, *, is_running: bool = False) -> None:
        """Set or keep an endpoint's rate limits. Sources outside of `prefixes` count as spoofed.

        `is_running`: it has flows that these programs have not seen.
        """
        after = _Bound(frozenset(prefixes), blake2b(project.encode(), digest_size=8).digest())
        before = self._bounds.get(device)
        if before == after:
            return
        if before is not None and before.project == after.project:
            self._change_sources(device, before.prefixes, after.prefixes)
            self._bounds[device] = after
            return
        self.release(device)
        self._bounds[device] = after
        self._count(after.project, 1)
        self._change_sources(device, (), after.prefixes)
        lenient_until_ns = time.monotonic_ns() + LENIENT_S * 10**9 if is_running else 0
        unspent = [0] * 2 * len(FrameClass)
        self._budgets.put(_NUMBER.pack(device), _BUDGET.pack(*unspent, lenient_until_ns, after.project))

    def release(self, device: int) -> None:
        """Remove an endpoint's rate limits, because it was removed or may send without a limit."""
        if (before := self._bounds.pop(device, None)) is not None:
            self._budgets.remove(_NUMBER.pack(device))
            self._change_sources(device, before.prefixes, ())
            self._count(before.project, -1)

    def dropped(self, device: int) -> dict[str, int]:
        """Return an endpoint's dropped frames, by reason."""
        budget = _BUDGET.unpack(self._budgets.get(_NUMBER.pack(device)) or bytes(_BUDGET.size))
        return {reason: budget[len(FrameClass) + share] for share, reason in REASONS.items()}

    def dropped_of_all(self) -> dict[str, int]:
        """Return the dropped frames of all endpoints, also of those that have left, by reason."""
        return {
            reason: _RATE.unpack(self._rates.get(_NUMBER.pack(share)) or bytes(_RATE.size))[-1]
            for share, reason in REASONS.items()
        }

    def _count(self, project: bytes, endpoints: int) -> None:
        self._endpoints_of += Counter({project: endpoints})
        wanted = set(self._endpoints_of) if len(self._endpoints_of) > 1 else set()
        before, self._bounded_projects = self._bounded_projects, wanted
        for each in before - wanted:
            self._projects.remove(each)
        for each in wanted - before:
            self._projects.put(each, bytes(_PROJECT.size))

    def _change_sources(self, device: int, before: Iterable[str], after: Iterable[str]) -> None:
        old, new = ({_source(device, prefix) for prefix in each} for each in (before, after))
        for source in new - old:
            self._sources.put(source, bytes(1))
        for source in old - new:
            self._sources.remove(source)


@memo(16384)
def _source(device: int, prefix: str) -> bytes:
    """Return the key of a prefix; IPv4 is mapped into IPv6."""
    network = ip_network(prefix)
    bits, first = network.prefixlen, int(network.network_address)
    if isinstance(network, IPv4Network):
        bits, first = 96 + bits, _MAPPED | first
    return _SOURCE.pack(8 * _NUMBER.size + bits, device, first.to_bytes(16, "big"))
