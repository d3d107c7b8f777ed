"""The events at a lab's switches around a lost packet: drops, changes of links, and waits for a processor.

A thread samples counters while packets are sent. It keeps no socket in a host, because that would keep the
namespace of a host that loses its power. Source: sock_diag(7), rtnetlink(7), proc_net(5).
"""

import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from math import inf
from pathlib import Path

from plait.lab import directory
from plait.lab.waiting import longest_increase, queued_s_by_thread
from plait.net.devices import namespaces
from plait.net.ip.netlink_messages import DUMP, ask, attributes

_FIRST_SAMPLE_S = 0.1
"""The first packets leave undisturbed, because tests and benchmarks judge them."""
_SAMPLE_EVERY_S = 0.5
_SHARE_OF_TIME = 0.01
"""A large lab is sampled less often."""
_SHOWN_PERIODS = 3

_RTM_GETLINK, _IFLA_IFNAME, _IFLA_CARRIER_CHANGES, _IFF_UP = 18, 3, 35, 1
_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY = 4, 20
_SHOW_INFO_AND_MEMORY, _PACKET_DIAG_INFO, _PACKET_DIAG_MEMINFO = 0x11, 0, 6
_LINK = struct.Struct("=4xiI4x")
"""ifinfomsg, with the index and the flags."""
_PACKET_REQUEST = struct.Struct("=B7xI8x")
"""packet_diag_req, with the family and the wanted attributes."""
_PACKET_HEADER_BYTES = 16
_DROPS = struct.Struct("=32xI")
"""SK_MEMINFO_DROPS."""


@dataclass(frozen=True, slots=True)
class _Counters:
    """Those of one switch. `links`: a value by name, which differs after each change of the link's state."""

    pid: int
    queued_s: dict[Path, float]
    drops: Counter[str]
    links: dict[str, tuple[int, int, bytes]]


@dataclass(frozen=True, slots=True)
class _Sample:
    """`switches` are by host; None for one that does not run."""

    at: float
    switches: dict[str, _Counters | None]


class SwitchWatcher:
    """Watches the switches of the lab that has `namespace`, or of all labs for a container's namespace."""

    def __init__(self, namespace: str) -> None:
        self._namespace = Path(namespace).name
        self._samples = [_Sample(-inf, {})]
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="switch watcher", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self, began: float, lost_at_s: Sequence[float]) -> list[str]:
        """Return a line for each host and period with the first losses, whose times count from `began`."""
        self._stopping.set()
        self._thread.join()
        if not lost_at_s:
            return []
        self._sample()
        periods = [
            (before, after)
            for before, after in pairwise(self._samples)
            # A packet is dropped a moment after it was sent, and its cause may come a moment before.
            if any(
                before.at - _FIRST_SAMPLE_S <= began + at <= after.at + _FIRST_SAMPLE_S for at in lost_at_s
            )
        ]
        lines = []
        for before, after in periods[:_SHOWN_PERIODS]:
            since = "its start" if before.at == -inf else f"{before.at - began:.2f}"
            for host, counters in after.switches.items():
                events = "; ".join(_events(before.switches.get(host), counters))
                lines.append(f"switch {host}, from {since} to {after.at - began:.2f} s: {events}")
        return lines

    def _watch(self) -> None:
        pause_s = _FIRST_SAMPLE_S
        while not self._stopping.wait(pause_s):
            used_s = time.thread_time()
            self._sample()
            pause_s = max(_SAMPLE_EVERY_S, (time.thread_time() - used_s) / _SHARE_OF_TIME)

    def _sample(self) -> None:
        sample = _Sample(time.monotonic(), {})
        with suppress(OSError):  # A lab may go down meanwhile.
            labs = directory.labs()
            for lab in [lab for lab in labs if self._namespace.startswith(f"{lab}-")] or labs:
                for rundir in sorted((directory.root() / lab).glob("*/ovs")):
                    sample.switches[f"{lab}-{rundir.parent.name}"] = _counters_of(rundir)
        self._samples.append(sample)


def _events(before: _Counters | None, after: _Counters | None) -> Iterator[str]:
    if after is None:
        yield "it does not run"
        return
    if before is not None and before.pid != after.pid:
        yield "it has restarted"
        before = None
    if before is None:
        before = _Counters(after.pid, {}, Counter(), after.links)
    yield f"it waited {1000 * longest_increase(before.queued_s, after.queued_s):.0f} ms for a processor"
    for place, count in (after.drops - before.drops).items():
        yield f"{count} dropped at {place}"
    if changed := {name for name, _ in before.links.items() ^ after.links.items()}:
        yield f"links changed: {', '.join(sorted(changed))}"


def _counters_of(rundir: Path) -> _Counters | None:
    try:
        pid = int((rundir / "ovs-vswitchd.pid").read_text())
        return namespaces.inside(Path(f"/proc/{pid}/ns/net"), partial(_read_in_host, pid))
    except (OSError, ValueError):
        return None


def _read_in_host(pid: int) -> _Counters:
    links, names = {}, {}
    for _, body in ask(socket.NETLINK_ROUTE, _RTM_GETLINK, DUMP, _LINK.pack(0, 0)):
        index, flags = _LINK.unpack_from(body)
        values = dict(attributes(body[_LINK.size :]))
        names[index] = values[_IFLA_IFNAME].rstrip(b"\0").decode(errors="replace")
        links[names[index]] = index, flags & _IFF_UP, values[_IFLA_CARRIER_CHANGES]
    drops: Counter[str] = Counter()
    for place, count in (*_drops_at_packet_sockets(names), *_other_drops()):
        drops[place] += count
    return _Counters(pid, queued_s_by_thread(pid), drops, links)


def _drops_at_packet_sockets(names: dict[int, str]) -> Iterator[tuple[str, int]]:
    """The userspace datapath reads each device by such a socket."""
    request = _PACKET_REQUEST.pack(socket.AF_PACKET, _SHOW_INFO_AND_MEMORY)
    with suppress(FileNotFoundError):  # The kernel lacks CONFIG_PACKET_DIAG.
        for _, body in ask(_NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, DUMP, request):
            values = dict(attributes(body[_PACKET_HEADER_BYTES:]))
            (index,) = struct.unpack_from("=i", values[_PACKET_DIAG_INFO])
            if index in names:
                yield f"the socket of {names[index]}", _DROPS.unpack_from(values[_PACKET_DIAG_MEMINFO])[0]


def _other_drops() -> Iterator[tuple[str, int]]:
    """The kernel's datapath sends upcalls by generic netlink, and wireguard-go reads UDP and a TUN device."""
    for row in _rows("netlink"):
        if row[1] == "16":
            yield "the sockets for upcalls", int(row[8])
    for row in (*_rows("udp"), *_rows("udp6")):
        yield f"UDP port {int(row[1].partition(':')[2], 16)}", int(row[-1])
    for row in _rows("dev")[1:]:
        yield f"the output of {row[0].rstrip(':')}", int(row[12])


def _rows(table: str) -> list[list[str]]:
    lines = Path("/proc/thread-self/net", table).read_text(errors="replace").splitlines()
    return [line.split() for line in lines[1:]]
