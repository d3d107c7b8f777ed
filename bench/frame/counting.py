"""Counts the instructions of TCP exchanges in the machine of `emulated`, where each takes a nanosecond."""

import json
import platform
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from frame.meters import cpu_s
from frame.record import Record
from plait.lab import netns
from plait.lab.lab import Lab

FRAME = Path(__file__).parent
OURS = ("h1", "h2")
_EXPIRY_S = 11
"""A cached flow expires after 10 idle seconds, and the switch looks for such flows twice a second."""


class Load(NamedTuple):
    """The arguments of `exchanges.c`, and the number of units in them."""

    what: str
    connections: int
    requests: int
    request_bytes: int
    units: int


STREAM = Load("a byte of a stream", 1, 4, 1_500_000, units=6_000_000)
REQUEST = Load("a request of 64 bytes", 1, 200, 64, units=200)
CONNECTION = Load("a connection with one request", 320, 1, 64, units=320)
FIRST_CONNECTIONS = Load("one of 500 connections, with the cache's filling and expiry", 400, 1, 64, units=500)
"""The program's warm-up counts, too. It is only for hosts without encryption, because an agent that is
stopped for so long may time out and close its mesh."""


class Contender(NamedTuple):
    """`namespaces` are those of the client and then of its servers, by name or path."""

    address: str
    port: int
    namespaces: Sequence[str]


def machine_busy_ns() -> int:
    idle_ns = re.findall(r"idle_sleeptime *: (\d+)", Path("/proc/timer_list").read_text())[0]
    return time.monotonic_ns() - int(idle_ns)


@contextmanager
def agents_stopped(lab: Lab) -> Iterator[None]:
    with ExitStack() as stack:
        for host in map(lab.host, OURS):
            agent = host.agent
            assert agent is not None, host.last_log_line
            agent.id.signal(signal.SIGSTOP)
            stack.callback(agent.id.signal, signal.SIGCONT)
            # The switch would spend this turn's instructions on the cached flows of the last one.
            host.switch.appctl("revalidator/purge")
        yield


def count(lab: Lab, program: str, load: Load, contender: Contender) -> tuple[int, float]:
    """Return the instructions of a load, and those of the switches while its cached flows expire."""
    numbers = contender.port, load.connections, load.requests, load.request_bytes
    namespaces = [netns.RUN_NETNS / each for each in contender.namespaces]
    switches = [each.id.pid for each in lab.journal.processes() if each.name.endswith("ovs-vswitchd")]
    with agents_stopped(lab):
        began_ns = machine_busy_ns()
        warm_ns = subprocess.check_output([program, contender.address, *map(str, numbers), *namespaces])
        if load is not FIRST_CONNECTIONS:
            return int(warm_ns), 0
        whole_ns, before_s = machine_busy_ns() - began_ns, sum(map(cpu_s, switches))
        time.sleep(_EXPIRY_S)
        return whole_ns, 1e9 * (sum(map(cpu_s, switches)) - before_s)


def take_turns(lab: Lab, program: str, load: Load, among: Mapping[str, Contender], runs: int) -> None:
    """Print one line of JSON with the costs of a load. The first contender is the peer."""
    costs = defaultdict(list)
    for run in range(runs):
        turns = {who: count(lab, program, load, among[who]) for who in list(among)[:: -1 if run % 2 else 1]}
        _, at_rest = turns[next(iter(among))]  # The peer leaves no flows in the switches.
        for who, (traffic, expiry) in turns.items():
            costs[who].append((traffic + max(0, expiry - at_rest)) / load.units)
    report(load.what, costs)


def report(what: str, costs: Mapping[str, Sequence[float]]) -> None:
    print(json.dumps({"kernel": platform.release(), "what": what, "costs": costs}), flush=True)


def emulate(record: Record, suite: str, script: str, runs: int) -> None:
    """Run `script --inside PROGRAM` on the kernel of a release of Debian, and record the turns it takes."""
    # The emulated machine would take minutes to compile these.
    subprocess.run([sys.executable, "-m", "compileall", "-q", "src", "bench"], check=True)
    with tempfile.TemporaryDirectory() as folder:
        program = f"{folder}/exchanges"
        for source in FRAME.glob("*.c"):
            subprocess.run(["gcc", "-O2", "-pthread", "-o", f"{folder}/{source.stem}", source], check=True)
        command = FRAME / "emulated", suite, sys.executable, script, "--inside", program, "--runs", str(runs)
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True
        ) as machine:
            for line in machine.stdout or ():
                if line.startswith("{"):
                    _add(record, **json.loads(line))
                else:
                    print(line, end="", file=sys.stderr)
    if machine.returncode:
        sys.exit(f"the machine with {suite} has failed")


def _add(record: Record, *, kernel: str, what: str, costs: Mapping[str, Sequence[float]]) -> None:
    peer = next(iter(costs))
    for who, own in costs.items():
        record.add(what, own, who=who, at=kernel, unit="instructions")
        if who != peer:
            ratios = [theirs / ours for theirs, ours in zip(costs[peer], own, strict=True)]
            record.add(f"{what}, against {peer}", ratios, who=who, at=kernel, unit="×")
