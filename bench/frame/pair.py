"""Two containers, and how much they carry to each other: streams, requests, connections."""

import json
import socket
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import repeat
from pathlib import Path

from frame.meters import processor_s, wait_calm
from plait.lab import netns
from plait.lab.host import UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.net.devices.offloads import checksum_offload_on

PORT = 5201
"""The port that the containers' filters leave open."""
CONVERSATION = Path(__file__).with_name("conversation.py")
_AS_BATCH = "chrt", "--batch", "0"
_PATIENCE_S = 60
_MEGABYTE = 1_000_000


@dataclass(frozen=True, slots=True)
class Pair:
    """Two containers by their namespaces, and the server's addresses. An empty one can't be asked."""

    client: str
    server: str
    v4: str
    v6: str = ""

    @property
    def at_client(self) -> tuple[str, ...]:
        """The beginning of a command in the client's container."""
        return "ip", "netns", "exec", self.client

    @property
    def at_server(self) -> tuple[str, ...]:
        return "ip", "netns", "exec", self.server


def take_large_packets(lab: Lab) -> None:
    """Let the wires between hosts carry large packets, as NICs with segmentation offload do."""
    ends = [(host.namespace, UNDERLAY_LINK) for host in lab.hosts.values()]
    for namespace, device in (*ends, *((lab.settings.fabric, name) for name in lab.hosts)):
        netns.inside(namespace, partial(checksum_offload_on, device))


@contextmanager
def receiving(pair: Pair, *wrapper: str) -> Iterator[None]:
    """Run iperf3 in the server's container, for one client. `wrapper` is a command that starts it."""
    listening = subprocess.Popen(
        [*wrapper, *pair.at_server, "iperf3", "-s", "-1", "-p", str(PORT)], stdout=subprocess.DEVNULL
    )
    try:
        _wait_listening(pair)
        yield
        listening.wait(10)
    finally:
        listening.kill()
        listening.wait()


def carries(
    pair: Pair, seconds: float, *, streams: int = 1, size: int = 0, v6: bool = False
) -> tuple[float, float]:
    """Return Gbit/s by TCP, and the CPU seconds of a gigabyte on the whole machine.

    `size`: the bytes that a program writes at once; 0: as much as fits.
    """
    options = ["-P", str(streams), *(("-l", str(size), "-N") if size else ())]
    with receiving(pair):
        before = processor_s()
        address = pair.v6 if v6 else pair.v4
        command = [*pair.at_client, "iperf3", "-c", address, "-p", str(PORT), "-t", f"{seconds:g}", "-J"]
        output = subprocess.run(
            [*command, *options], capture_output=True, text=True, check=True, timeout=_PATIENCE_S
        ).stdout
        used_s = processor_s() - before
    received = json.loads(output)["end"]["sum_received"]
    return received["bits_per_second"] / 1e9, used_s / (received["bytes"] / 1e9)


def gbit_a_cpu_second(pair: Pair, gigabytes: float, labs: Sequence[Lab] = ()) -> float:
    """Send this many gigabytes from client to server, once the agents of `labs` are idle.

    Both ends are batch tasks, which don't preempt each other when they wake up (sched(7)). Otherwise some
    paths switch tasks five times as often as others, and in User Mode Linux that costs more than forwarding.
    """
    sending = [*pair.at_client, "iperf3", "-c", pair.v4, "-p", str(PORT), "-n", f"{gigabytes * 1e9:.0f}"]
    with receiving(pair, *_AS_BATCH):
        if labs:
            wait_calm(labs)
        before = processor_s()
        subprocess.run([*_AS_BATCH, *sending], capture_output=True, check=True, timeout=600)
        return 8 * gigabytes / (processor_s() - before)


def gbit_a_second(pair: Pair, gigabytes: float, clock: Callable[[], float]) -> float:
    """Send this many gigabytes by TCP, and return the Gbit in a second of `clock`. Raises OSError.

    Both ends are sockets of this process, so that short turns don't measure the start of a program.
    """
    portions, portion, room = round(gigabytes * 1000), bytes(_MEGABYTE), bytearray(_MEGABYTE)
    with (
        netns.inside(pair.server, partial(socket.create_server, ("", PORT))) as listening,
        netns.inside(pair.client, partial(socket.create_connection, (pair.v4, PORT), _PATIENCE_S)) as client,
        listening.accept()[0] as server,
        ThreadPoolExecutor(max_workers=1) as sender,
    ):
        # Python's own timeouts would take two system calls for each packet.
        for end, timeout in ((client, socket.SO_SNDTIMEO), (server, socket.SO_RCVTIMEO)):
            end.setblocking(True)
            end.setsockopt(socket.SOL_SOCKET, timeout, struct.pack("ll", _PATIENCE_S, 0))
        before = clock()
        sending = sender.map(client.sendall, repeat(portion, portions))
        for _ in range(portions):
            if server.recv_into(room, 0, socket.MSG_WAITALL) != _MEGABYTE:
                raise ConnectionError(f"the stream to {pair.v4} has stopped")
        took_s = clock() - before
        list(sending)
    return 8 * portions / 1000 / took_s


def converses(pair: Pair, kind: str, seconds: float, *, v6: bool = False) -> list[float]:
    """Return the microseconds that each request took, or each connection: `kind` as in conversation.py."""
    program = [sys.executable, str(CONVERSATION), kind]
    answering = subprocess.Popen([*pair.at_server, *program, "answer", "::", str(PORT)])
    try:
        _wait_listening(pair)
        asked = (pair.v6 if v6 else pair.v4, str(PORT), f"{seconds:g}")
        output = subprocess.run(
            [*pair.at_client, *program, "ask", *asked], capture_output=True, check=True, timeout=_PATIENCE_S
        )
    finally:
        answering.kill()
        answering.wait()
    return [float(each) for each in json.loads(output.stdout)]


def _wait_listening(pair: Pair) -> None:
    command = [*pair.at_server, "ss", "-Hltn", f"sport = :{PORT}"]
    wait_until(
        lambda: subprocess.run(command, capture_output=True, check=True).stdout, "it listens", timeout_s=10
    )
