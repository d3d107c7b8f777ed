"""The fast path's programs and maps on this host. See fastpath.bpf.c, whose structures are packed here.

Calls take microseconds. They are for the host's network namespace, and raise OSError.
"""

import ipaddress
import os
import re
import struct
import time
from collections.abc import Iterator
from functools import cache, lru_cache
from pathlib import Path

import msgspec

from plait.features.fastpath.bpf import entries
from plait.features.fastpath.bpf.entries import (
    ANY_PORT,
    WIRE,
    ClassTotal,
    ConnectionClass,
    Flow,
    Opening,
    opening_frame,
    unmapped,
)
from plait.features.fastpath.bpf.guard import Guard
from plait.features.fastpath.bpf.libbpf import OBJECT, BpfObject, Direction, Map, left_maps

LEASE_MS = 20_000
"""How long an entry is valid without the switch. After half of it, one packet revalidates the entry."""

_FIRST_SETTINGS = struct.Struct("=QQII")
"""The same in all versions, so that each can stop another one's programs."""
_PORT = struct.Struct("=QQQQIIIBBBBQII")
_PORT_FIELDS = (
    *("sent_packets", "sent_bytes", "received_packets", "received_bytes"),
    *("other", "vni", "mtu", "learns", "is_near", "is_marked", "dscp", "since_ns", "opened", "is_on_wire"),
)
_SETTINGS = struct.Struct("=QQIIIII4s2sB5x")
"""Grace, openings, generation, learns, underlay, cutter, lease, address, port, and what the kernel can do."""
_NUMBER, _COUNT, _BULK = struct.Struct("=I"), struct.Struct("=Q"), struct.Struct("=QQ")
_COUNTS = ("numbers", "sent", "received", "slow", "learned", "cut", "copied")
_GIVEN_UP_S = 10.0
"""The timeout for a connection that gets no answer, or that the switch does not admit."""
_OPENINGS_AT_ONCE = 2500
_KINDS = 16384
"""The maximum number of kinds of connections that are counted."""
_PROTOCOLS = {6: "tcp", 17: "udp"}


class OffloadedFlow(msgspec.Struct, frozen=True, kw_only=True):
    """A flow that goes past the switch, with what was counted.

    `source` and `destination` are "ADDRESS PORT". `to`: the other host's address; None: it ends here.
    `devices`: those of this host's endpoints at its two ends. `sender`: the first, if it is here.
    """

    protocol: str
    source: str
    destination: str
    to: str | None
    devices: tuple[int, ...]
    sender: int | None
    packets: int
    bytes: int


OLDEST_KERNEL = (5, 12)
"""The first with an atomic addition that returns the former value (BPF_FETCH)."""


def too_old(release: str) -> str:
    """Return why a kernel, such as "5.10.0-28-amd64", can't load the programs; "" if it is new enough."""
    if tuple(map(int, re.findall(r"\d+", release)[:2])) >= OLDEST_KERNEL:
        return ""
    return f"it needs Linux {'.'.join(map(str, OLDEST_KERNEL))} or newer, and this host has {release}"


class Programs:
    """Newly loaded programs. An earlier agent's programs keep running until their devices get these."""

    def __init__(self, path: Path = OBJECT) -> None:
        try:
            self._object = BpfObject(path)
        except OSError as error:
            raise OSError(error.errno, too_old(os.uname().release) or error.strerror or str(error)) from None
        self._ways, self._ports = self._object.map("ways"), self._object.map("ports")
        self._settings, self._counts = self._object.map("settings"), self._object.map("counts")
        self._openings = self._object.map("openings")
        self._kinds, self._totals = self._object.map("kinds"), self._object.map("totals")
        self._mtus, self._bulks = self._object.map("mtus"), self._object.map("bulks")
        self.guard = Guard(self._object)
        self._generation = 1
        self._learns = False
        self._grace_until_ns = self._opens_until_ns = 0
        self._attended_since_ns = time.monotonic_ns()
        """The time without a working agent does not count towards `_GIVEN_UP_S`."""
        self._underlay = self._cutter = 0
        self._address, self._vxlan_port = bytes(4), bytes(2)
        self._write_settings()

    def close(self) -> None:
        """Release the programs and maps that no device uses."""
        self._object.close()

    # -- devices

    def lead(self, device: int, to_switch: int) -> None:
        """Pair an endpoint's device with the one towards the switch. Nothing is learned yet."""
        for this, other in ((device, to_switch), (to_switch, device)):
            self._change(this, other=other)
        self._object.attach(to_switch, "to_endpoint")
        self._object.attach(device, "from_endpoint")

    def change_port(self, device: int, to_switch: int, **changes: int) -> None:
        """Change what is known of an endpoint.

        `vni` and `mtu` are its network's; `learns`: whether its flows may go past the switch; `is_near`:
        whether packets have to pass the device itself, because it is a tap, or both its ends are here;
        `is_on_wire`: whether its network is a physical one, without a tag.
        """
        for each in (device, to_switch):
            self._change(each, **changes)

    def counters(self, device: int) -> dict[str, int]:
        """Return what an endpoint has sent and received past the switch: packets and bytes."""
        found = _PORT.unpack(self._ports.get(_NUMBER.pack(device)) or bytes(_PORT.size))
        return dict(zip(_PORT_FIELDS[:4], found, strict=False))

    def part(self, *devices: int) -> None:
        """Forget devices that are gone."""
        for device in devices:
            self._ports.remove(_NUMBER.pack(device))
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
        self._change(device, mtu=mtu_bytes, learns=True)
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

    # -- learning

    def forget(self, *, learns: bool, grace_ms: float = 0) -> None:
        """Send every flow through the switch again. With `learns` False, its decisions are not learned.

        With `grace_ms`, flows keep forwarding for that long while one packet of each is revalidated. This is
        for changes that remove nothing; a stream would otherwise send all its packets in flight through the
        switch.
        """
        self._generation = self._generation % 0xFFFFFFFF + 1
        self._grace_until_ns = time.monotonic_ns() + int(grace_ms * 1e6) if grace_ms else 0
        self._learns = learns
        self._write_settings()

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
            pass  # Programs of an earlier version have none.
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

    # -- reporting

    def ways(self) -> Iterator[OffloadedFlow]:
        """Yield the flows that go past the switch."""
        now = time.monotonic_ns()
        for key, value in self._ways.items():
            flow, way = Flow.unpack(key), entries.FlowActions.unpack(value)
            if not way.device or way.generation != self._generation or way.until_ns < now:
                continue
            if ANY_PORT in (flow.source_port, flow.destination_port):
                continue
            sender = None if flow.at & WIRE else flow.at
            yield OffloadedFlow(
                protocol=_PROTOCOLS[flow.protocol],
                source=_end(flow.source, flow.source_port),
                destination=_end(flow.destination, flow.destination_port),
                to=str(ipaddress.IPv4Address(way.headers[30:34])) if way.is_remote else None,
                devices=(*(() if sender is None else (sender,)), *(() if way.is_remote else (way.device,))),
                sender=sender,
                packets=way.packets,
                bytes=way.size,
            )

    def kinds(self) -> Iterator[tuple[Flow, int, ClassTotal]]:
        """Yield the counters of each kind: the first end's flow (from port 0), and its destination MAC."""
        for key, value in dict(self._kinds.items()).items():
            kind = ConnectionClass.unpack(value)
            found = self._totals.get(_NUMBER.pack(kind.number % _KINDS))
            if found is not None and (total := ClassTotal.unpack(found)).number == kind.number:
                yield Flow.unpack(key), kind.mac, total

    @property
    def counts(self) -> dict[str, int]:
        """Return the packet counts by outcome. A packet of up to 64 KiB counts once."""
        found = (self._counts.get(_NUMBER.pack(index)) for index in range(len(_COUNTS)))
        return {name: _COUNT.unpack(value or bytes(8))[0] for name, value in zip(_COUNTS, found, strict=True)}

    def _change(self, device: int, **changes: int) -> None:
        key = _NUMBER.pack(device)
        found = self._ports.get(key)
        before = dict(zip(_PORT_FIELDS, _PORT.unpack(found or bytes(_PORT.size)), strict=True))
        # Programs may read an entry while it is replaced: leave those alone that stay the same.
        if found is None or before | changes != before:
            self._ports.put(key, _PORT.pack(*(before | changes).values()))

    def _write_settings(self) -> None:
        numbers = self._generation, self._learns, self._underlay, self._cutter, LEASE_MS
        values = (
            self._grace_until_ns,
            self._opens_until_ns,
            *numbers,
            self._address,
            self._vxlan_port,
            _unwraps_v6(),
        )
        self._settings.put(bytes(4), _SETTINGS.pack(*values))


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


@cache
def _unwraps_v6() -> bool:
    """Return whether the kernel has BPF_F_ADJ_ROOM_DECAP_L3_IPV6."""
    major, minor = re.match(r"(\d+)\.(\d+)", os.uname().release).groups()  # type: ignore[union-attr]
    return (int(major), int(minor)) >= (6, 3)


def _end(address: bytes, port: bytes) -> str:
    return f"{ipaddress.ip_address(unmapped(address))} {int.from_bytes(port, 'big')}"
