"""The maps that the programs of both datapaths have. See ways.bpf.h, whose structures are packed here.

Calls take microseconds, and raise OSError.
"""

import ipaddress
import os
import re
import struct
import time
from collections.abc import Iterator
from functools import cache

import msgspec

from plait.features.fastpath.bpf import entries
from plait.features.fastpath.bpf.entries import ANY_PORT, WIRE, ClassTotal, ConnectionClass, Flow, unmapped
from plait.features.fastpath.bpf.libbpf import BpfObject

_PORT = struct.Struct("=QQQQIIIBBBBQII")
_PORT_FIELDS = (
    *("sent_packets", "sent_bytes", "received_packets", "received_bytes"),
    *("other", "vni", "mtu", "learns", "is_near", "is_marked", "dscp", "since_ns", "opened", "is_on_wire"),
)
_SETTINGS = struct.Struct("=QQIIIII4s2sB5x")
"""Grace, openings, generation, learns, underlay, cutter, lease, address, port, and what the kernel can do."""
_NUMBER, _COUNT = struct.Struct("=I"), struct.Struct("=Q")
_COUNTS = ("numbers", "sent", "received", "slow", "learned", "cut", "copied")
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


class WayMaps:
    """The learned flows, ports and counters of loaded programs. An entry is valid for `lease_ms`."""

    listed_after_ns = 0
    """A flow still counts as fast for so long after its lease."""

    def __init__(self, loaded: BpfObject, lease_ms: int) -> None:
        self._object = loaded
        self._lease_ms = lease_ms
        self._ways, self._ports = self._object.map("ways"), self._object.map("ports")
        self._settings, self._counts = self._object.map("settings"), self._object.map("counts")
        self._kinds, self._totals = self._object.map("kinds"), self._object.map("totals")
        self._generation = 1
        self._learns = False
        self._grace_until_ns = self._opens_until_ns = 0
        self._underlay = self._cutter = 0
        self._address, self._vxlan_port = bytes(4), bytes(2)
        self._write_settings()

    def close(self) -> None:
        """Release the programs and maps that no device uses."""
        self._object.close()

    def counters(self, device: int) -> dict[str, int]:
        """Return what an endpoint has sent and received past the switch: packets and bytes."""
        found = _PORT.unpack(self._ports.get(_NUMBER.pack(device)) or bytes(_PORT.size))
        return dict(zip(_PORT_FIELDS[:4], found, strict=False))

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

    def ways(self) -> Iterator[OffloadedFlow]:
        """Yield the flows that go past the switch."""
        oldest_ns = time.monotonic_ns() - self.listed_after_ns
        for key, value in self._ways.items():
            flow, way = Flow.unpack(key), entries.FlowActions.unpack(value)
            if not way.device or way.generation != self._generation or way.until_ns < oldest_ns:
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

    def kinds(self) -> Iterator[tuple[Flow, ConnectionClass, ClassTotal]]:
        """Yield the counters of each kind, with the first end's flow, whose source port means nothing."""
        for key, value in dict(self._kinds.items()).items():
            kind = ConnectionClass.unpack(value)
            found = self._totals.get(_NUMBER.pack(kind.number % _KINDS))
            if found is not None and (total := ClassTotal.unpack(found)).number == kind.number:
                yield Flow.unpack(key), kind, total

    @property
    def counts(self) -> dict[str, int]:
        """Return the packet counts by outcome. A packet of up to 64 KiB counts once."""
        found = (self._counts.get(_NUMBER.pack(index)) for index in range(len(_COUNTS)))
        return {name: _COUNT.unpack(value or bytes(8))[0] for name, value in zip(_COUNTS, found, strict=True)}

    @property
    def devices(self) -> list[int]:
        return [_NUMBER.unpack(key)[0] for key in self._ports.all_keys()]

    def remove_device(self, device: int) -> None:
        self._ports.remove(_NUMBER.pack(device))

    def change_device(self, device: int, **changes: int) -> None:
        """Change fields of a device's `struct port`."""
        key = _NUMBER.pack(device)
        found = self._ports.get(key)
        before = dict(zip(_PORT_FIELDS, _PORT.unpack(found or bytes(_PORT.size)), strict=True))
        # Programs may read an entry while it is replaced: leave those alone that stay the same.
        if found is None or before | changes != before:
            self._ports.put(key, _PORT.pack(*(before | changes).values()))

    def _write_settings(self) -> None:
        numbers = self._generation, self._learns, self._underlay, self._cutter, self._lease_ms
        values = (
            self._grace_until_ns,
            self._opens_until_ns,
            *numbers,
            self._address,
            self._vxlan_port,
            _unwraps_v6(),
        )
        self._settings.put(bytes(4), _SETTINGS.pack(*values))


@cache
def _unwraps_v6() -> bool:
    """Return whether the kernel has BPF_F_ADJ_ROOM_DECAP_L3_IPV6."""
    major, minor = re.match(r"(\d+)\.(\d+)", os.uname().release).groups()  # type: ignore[union-attr]
    return (int(major), int(minor)) >= (6, 3)


def _end(address: bytes, port: bytes) -> str:
    return f"{ipaddress.ip_address(unmapped(address))} {int.from_bytes(port, 'big')}"
