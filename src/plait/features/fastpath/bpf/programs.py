"""The fast path's programs beside the userspace datapath; see fastpath.bpf.c.

Calls take microseconds. They are for the host's network namespace, and raise OSError.
"""

import ipaddress
import os
import re
import struct
import time
from collections.abc import Iterator
from functools import lru_cache

from plait.features.fastpath.bpf import entries
from plait.features.fastpath.bpf.entries import (
    WIRE,
    Flow,
    Opening,
    opening_frame,
)
from plait.features.fastpath.bpf.guard import Guard
from plait.features.fastpath.bpf.libbpf import OBJECT, BpfObject, Direction, Map, left_maps
from plait.features.fastpath.bpf.ways import WayMaps

LEASE_MS = 20_000
"""How long an entry is valid without the switch. After half of it, one packet revalidates the entry."""

_FIRST_SETTINGS = struct.Struct("=QQII")
"""The same in all versions, so that each can stop another one's programs."""
_NUMBER, _BULK = struct.Struct("=I"), struct.Struct("=QQ")
_GIVEN_UP_S = 10.0
"""The timeout for a connection that gets no answer, or that the switch does not admit."""
_OPENINGS_AT_ONCE = 2500

OLDEST_KERNEL = (5, 12)
"""The first with an atomic addition that returns the former value (BPF_FETCH)."""


def too_old(release: str, oldest: tuple[int, int] = OLDEST_KERNEL) -> str:
    """Return why a kernel, such as "5.10.0-28-amd64", can't load the programs; "" if it is new enough."""
    if tuple(map(int, re.findall(r"\d+", release)[:2])) >= oldest:
        return ""
    return f"it needs Linux {'.'.join(map(str, oldest))} or newer, and this host has {release}"


class Programs(WayMaps):
    """Newly loaded programs. An earlier agent's programs keep running until their devices get these."""

    def __init__(self) -> None:
        try:
            loaded = BpfObject(OBJECT)
        except OSError as error:
            raise OSError(error.errno, too_old(os.uname().release) or error.strerror or str(error)) from None
        super().__init__(loaded, LEASE_MS)
        self._openings = self._object.map("openings")
        self._mtus, self._bulks = self._object.map("mtus"), self._object.map("bulks")
        self.guard = Guard(self._object)
        self._attended_since_ns = time.monotonic_ns()
        """The time without a working agent does not count towards `_GIVEN_UP_S`."""

    # -- devices

    def lead(self, device: int, to_switch: int) -> None:
        """Pair an endpoint's device with the one towards the switch. Nothing is learned yet."""
        for this, other in ((device, to_switch), (to_switch, device)):
            self.change_device(this, other=other)
        self._object.attach(to_switch, "to_endpoint")
        self._object.attach(device, "from_endpoint")

    def change_port(self, device: int, to_switch: int, **changes: int) -> None:
        """Change what is known of an endpoint.

        `vni` and `mtu` are its network's; `learns`: whether its flows may go past the switch; `is_near`:
        whether packets have to pass the device itself, because it is a tap, or both its ends are here;
        `is_on_wire`: whether its network is a physical one, without a tag.
        """
        for each in (device, to_switch):
            self.change_device(each, **changes)

    def part(self, *devices: int) -> None:
        """Forget devices that are gone."""
        for device in devices:
            self.remove_device(device)
            self._bulks.remove(_NUMBER.pack(device))

    def bulk(self) -> Iterator[tuple[int, float, float]]:
        """Yield endpoints that sent packets of 60 KB or more past the switch.

        Each is its device, and when it last did so: to containers of this host, and to elsewhere (monotonic
        seconds; 0: never).
        """
        for key, value in dict(self._bulks.items()).items():
            near_ns, away_ns = _BULK.unpack(value)
            yield _NUMBER.unpack(key)[0], near_ns / 1e9, away_ns / 1e9

    def use_cutter(self, cutter: int, behind_cutter: int) -> None:
        """Bring packets back to the switch, and in frames, by this pair of devices."""
        self._cutter = cutter
        self._write_settings()
        self._object.attach(behind_cutter, "from_cutter")
        self._object.attach(cutter, "introduce")

    def use_underlay(self, underlay: int, address: str, vxlan_port: int) -> None:
        """Forward tunnels from `address` through a device. Other hosts' tunnels arrive, at `vxlan_port`."""
        self._underlay, self._address = underlay, ipaddress.IPv4Address(address).packed
        self._vxlan_port = vxlan_port.to_bytes(2, "big")
        self._write_settings()
        self._follow(underlay)

    def use_uplink(self, device: int, mtu_bytes: int) -> None:
        """Use the fast path for egress to a physical network through `device`."""
        self.change_device(device, mtu=mtu_bytes, learns=True)
        self._follow(device)

    def _follow(self, wire: int) -> None:
        self._object.attach(wire, "to_wire", Direction.EGRESS)
        self._object.attach(wire, "from_wire")

    @property
    def for_switch(self) -> int:
        """The descriptor of the filter for the switch's packet sockets of wires."""
        return self._object.descriptor("for_switch")

    def set_mtu(self, vni: int, mtu_bytes: int) -> None:
        """Note the MTU of a network that may use tunnels."""
        self._mtus.put(_NUMBER.pack(vni), _NUMBER.pack(mtu_bytes))

    # -- connections that open past the switch

    def let_open(self, seconds: float) -> None:
        """Let connections open past the switch for the given time, as earlier ones did. See `opened`."""
        now = time.monotonic_ns()
        if seconds and now > self._opens_until_ns:
            self._attended_since_ns = now
        self._opens_until_ns = now + int(seconds * 1e9) if seconds else 0
        self._write_settings()

    @property
    def has_openings(self) -> bool:
        """Whether `opened` has connections to look at."""
        return not self._openings.is_empty

    def opened(self, *, before_s: float) -> Iterator[tuple[int, bytes]]:
        """Yield connections that opened past the switch so long ago, and that its tracker has to know.

        Each is a mark and a frame. Sent behind the cutter with that mark, it goes through the switch, as the
        SYN went past it. The connection comes again until that SYN has come out there.
        """
        now = time.monotonic_ns()
        found = 0
        for key, value in dict(self._openings.items()).items():
            opening = Opening.unpack(value)
            age_s = (now - opening.at_ns) / 1e9
            if min(age_s, (now - self._attended_since_ns) / 1e9) > _GIVEN_UP_S:
                self._openings.remove(key)
                continue
            is_due = opening.is_answered and age_s >= before_s and found < _OPENINGS_AT_ONCE
            if is_due and (frame := self._opening_frame(key)) is not None:
                found += 1
                yield Flow.unpack(key).at, frame

    def inherit(self, device: int) -> bool:
        """Take over connections that an earlier agent, if it was killed, could not introduce any more.

        Returns whether `device` has its programs. Their entries no longer forward packets.
        """
        try:
            left = left_maps(device)
        except OSError:
            return False
        try:
            self._take_over(left["openings"], left["ways"])
        except KeyError:
            pass  # The replaced programs have no such maps.
        finally:
            for unused in left.values():
                unused.close()
        return True

    def _take_over(self, openings: Map, ways: Map) -> None:
        if (openings.sizes, ways.sizes) != (self._openings.sizes, self._ways.sizes):
            return  # Another version wrote them.
        for key, value in openings.items():
            flow, way = Flow.unpack(key), ways.get(key)
            if way is None:
                continue
            at = entries.FlowActions.unpack(way).device
            for each in (key, flow.answers(at).pack()) if flow.at & WIRE else (key,):
                if (found := ways.get(each)) is not None:
                    self._ways.put(each, entries.ended(found))
            self._openings.put(key, value)

    def _opening_frame(self, key: bytes) -> bytes | None:
        flow, found = Flow.unpack(key), self._ways.get(key)
        if found is None:
            return None
        way = entries.FlowActions.unpack(found)
        back = self._ways.get(flow.answers(way.device).pack()) if flow.at & WIRE else None
        port = int.from_bytes(self._vxlan_port, "big")
        return opening_frame(flow, way, None if back is None else entries.FlowActions.unpack(back), port)


def stop_left(device: int) -> None:
    """Permanently stop an earlier agent's programs, so that all packets pass the switch.

    Raises OSError: `device` has no such programs.
    """
    left = left_maps(device)
    settings, which = left["settings"], bytes(4)
    value = settings.get(which) or bytes(settings.sizes[1])
    *_, generation, _ = _FIRST_SETTINGS.unpack_from(value)
    stopped = _FIRST_SETTINGS.pack(0, 0, (generation + 2) & 0xFFFFFFFF, 0)
    settings.put(which, stopped + value[len(stopped) :])
    for each in left.values():
        each.close()


@lru_cache
def is_taken_by_kernel() -> bool:
    """Return whether this kernel, and the rights of this process, allow the programs."""
    try:
        Programs().close()
    except OSError:
        return False
    return True
