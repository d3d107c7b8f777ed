"""iperf3 between two namespaces, for as long as the block lasts, and the rate of its frames.

Rates are of whole Ethernet frames without their checksum, as a meter of Open vSwitch counts them.
"""

import json
import subprocess
import time
from pathlib import Path
from types import TracebackType
from typing import NamedTuple

from plait.lab import netns
from plait.lab.errors import LabError, require
from plait.lab.switch import run
from plait.lab.waiting import wait_until

_DATAGRAM_BYTES = 1200
_LONGEST_S = 300
_PORT = 5201
_FIRST_BYTES = 20_000
"""More than iperf3 needs to agree on its parameters."""


class Rates(NamedTuple):
    """kbit/s out of the source's `eth0`, and into the sink's."""

    sent: float
    received: float


class Payload(NamedTuple):
    """Received kbit/s, from iperf3's first byte on: payload as iperf3 reports it, frames as the link does."""

    reported: float
    frames: float


def payload(
    source: str, sink: str, address: str, *, seconds: float, udp_kbit_s: int | None = None
) -> Payload:
    """Run iperf3 for some seconds from a namespace to an address of another one; return the rates there."""
    require("iperf3")
    with subprocess.Popen(_server(sink), stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: _listens(sink), "iperf3 listens")
            before, begun = _octets(sink, "received"), time.monotonic()
            word = run((*_client(source, address, udp_kbit_s), "-t", f"{seconds:g}", "-J"))
            took_s, came = time.monotonic() - begun, _octets(sink, "received") - before
        finally:
            server.kill()
    reported = json.loads(word)["end"]["sum_received"]["bits_per_second"] / 1000
    return Payload(reported, 8 * came / 1000 / took_s)


class Load:
    """TCP at full speed, or with `udp_kbit_s` datagrams at that rate, to an address of the sink.

    Source and sink are namespaces. Raises LabError if nothing arrives.
    """

    def __init__(self, source: str, sink: str, address: str, *, udp_kbit_s: int | None = None) -> None:
        require("iperf3")
        self._source, self._sink = source, sink
        self._address = address
        self._client = (*_client(source, address, udp_kbit_s), "-t", str(_LONGEST_S))
        self._running: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> "Load":
        try:
            self._spawn(_server(self._sink))
            wait_until(lambda: _listens(self._sink), "iperf3 listens")
            before = _octets(self._sink, "received")
            self._spawn(self._client)
            wait_until(
                lambda: _octets(self._sink, "received") > before + _FIRST_BYTES, "what iperf3 sends comes"
            )
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        self._end()

    def over(self, seconds: float) -> Rates:
        """The rates from now on, for so long. Raises LabError if iperf3 has ended."""
        begun, before = time.monotonic(), self._counted()
        time.sleep(seconds)
        took_s, after = time.monotonic() - begun, self._counted()
        if any(each.poll() is not None for each in self._running):
            raise LabError(f"iperf3 to {self._address} has ended meanwhile")
        sent, received = (8 * (now - then) / 1000 / took_s for then, now in zip(before, after, strict=True))
        return Rates(sent, received)

    def _counted(self) -> tuple[int, int]:
        return _octets(self._source, "sent"), _octets(self._sink, "received")

    def _spawn(self, command: tuple[str, ...]) -> None:
        self._running.append(subprocess.Popen(command, stdout=subprocess.DEVNULL))

    def _end(self) -> None:
        for each in reversed(self._running):
            each.kill()
            each.wait()
        self._running.clear()


def _server(namespace: str) -> tuple[str, ...]:
    """Return the command of a server that ends after its first client."""
    return ("ip", "netns", "exec", namespace, "iperf3", "-s", "-1")


def _client(namespace: str, address: str, udp_kbit_s: int | None) -> tuple[str, ...]:
    how = () if udp_kbit_s is None else ("-u", "-b", f"{udp_kbit_s}k", "-l", str(_DATAGRAM_BYTES))
    return ("ip", "netns", "exec", namespace, "iperf3", "-c", address, *how)


def _listens(namespace: str) -> bool:
    return f":{_PORT} " in run(("ip", "netns", "exec", namespace, "ss", "-Htln"))


def _octets(namespace: str, way: str) -> int:
    """Return the bytes that `eth0` of a namespace has "sent" or "received" (proc(5), /proc/net/dev)."""
    lines = netns.inside(namespace, lambda: Path("/proc/thread-self/net/dev").read_text()).splitlines()
    fields = next(line for line in lines if line.strip().startswith("eth0:")).partition(":")[2].split()
    return int(fields[8 if way == "sent" else 0])
