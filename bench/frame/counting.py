"""Loads whose instructions are counted in the machine of `emulated`, where each takes a nanosecond."""

import os
import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

FRAME = Path(__file__).resolve().parent
PROGRAM = FRAME.parents[1] / ".venv/bench/exchanges"
PORT = 7000
_BUSY_PER_S = 60
"""The requests on each connection of a pool while it is busy."""
_BUSY_S, _SLOWING_S = 3, 15
_RUN_S = 2
_DAEMONS = Path("/sys/fs/cgroup/daemons")
"""`exchanges.c` reads the cgroups in it."""
_CLIENTS = 4


class Route(NamedTuple):
    """The namespaces are names or paths. `may_be_cached`: it passes no uplink."""

    address: str
    client: str
    servers: tuple[str, ...]
    may_be_cached: bool = False


class Window(NamedTuple):
    """The instructions of the whole machine while some time passed, and each daemon's part of them."""

    passed_ns: float
    instructions: float
    daemons: tuple[float, ...] = ()

    @property
    def per_s(self) -> float:
        return 1e9 * self.instructions / self.passed_ns


class Exchanges(NamedTuple):
    """A load of `exchanges.c`. A run lasts whole seconds, so that each has the same periodic work."""

    what: str
    per_s: int
    connections: int = 1
    answer_bytes: int = 64
    seconds: int = _RUN_S

    @property
    def requests(self) -> int:
        return self.per_s * self.seconds

    def count(self, lab: Lab, route: Route, runs: int) -> list[Window]:
        purge(lab)
        with self._started(route) as send:
            self._warm_up(lab, route, send)
            return [send(self.seconds, self.per_s) for _ in range(runs)]

    def beyond(self, rest: Sequence[Window], windows: Sequence[Window]) -> list[float]:
        """Return the instructions that the load has added in each window."""
        return [instructions - median(steady(rest)) for instructions in steady(windows)]

    def _warm_up(self, lab: Lab, route: Route, send: Callable[[int, int], Window]) -> None:
        busy_per_s = max(self.per_s, _BUSY_PER_S * self.connections) if self.connections > 1 else self.per_s

        def is_admitted() -> bool:
            send(1, busy_per_s)
            return len(lab.host("h1").ask("fast_path")["ways"]) >= 2 * self.connections

        send(_BUSY_S if busy_per_s > self.per_s else 1, busy_per_s)
        if route.may_be_cached and self.connections and _has_cache(lab):
            wait_until(is_admitted, "the fast path admits the connections", timeout_s=30, every_s=0)
        if busy_per_s > self.per_s:
            send(_SLOWING_S, self.per_s)

    @contextmanager
    def _started(self, route: Route) -> Iterator[Callable[[int, int], Window]]:
        numbers = map(str, (PORT, self.connections, self.answer_bytes))
        namespaces = (netns.RUN_NETNS / namespace for namespace in (route.client, *route.servers))
        command = [PROGRAM, route.address, *numbers, *namespaces]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:

            def send(seconds: int, per_s: int) -> Window:
                print(seconds, per_s, file=program.stdin, flush=True)
                if not (line := program.stdout and program.stdout.readline()):
                    raise subprocess.CalledProcessError(program.wait(), command)
                passed_ns, instructions, *daemons = map(float, line.split())
                return Window(passed_ns, instructions, tuple(daemons))

            yield send


class Visits(NamedTuple):
    """Requests of wrk on a few open connections, without a pause."""

    what: str
    url: str
    requests: int
    method: str = "GET"
    seconds: int = _RUN_S
    """Of a run at rest."""

    def count(self, lab: Lab, route: Route, runs: int) -> list[Window]:
        purge(lab)
        command = ["wrk", "-t1", f"-c{_CLIENTS}", "-d120", f"-s{FRAME / 'visits.lua'}", self.url]
        variables = {"ADDRESS": route.address, "METHOD": self.method, "REQUESTS": self.requests, "RUNS": runs}
        environment = os.environ | {name: str(value) for name, value in variables.items()}
        run = partial(subprocess.check_output, command, env=environment, text=True)
        output = netns.inside(route.client, run)
        windows = [Window(*map(float, pair)) for pair in re.findall(r"window\t(\d+)\t(\d+)", output)]
        assert len(windows) == runs, output
        return windows

    def beyond(self, rest: Sequence[Window], windows: Sequence[Window]) -> list[float]:
        """The machine is always busy, so periodic work is a small part of these windows."""
        rest_per_s = median(window.per_s for window in rest)
        return [window.instructions - rest_per_s * window.passed_ns / 1e9 for window in windows]


def at_rest(lab: Lab, seconds: int, *, runs: int) -> list[Window]:
    nowhere = Route("127.0.0.1", lab.provider.far, (lab.provider.far,))
    return Exchanges("rest", per_s=0, connections=0, seconds=seconds).count(lab, nowhere, runs)


def steady(windows: Sequence[Window]) -> list[float]:
    """Return the instructions of each window, if every daemon always costs as much as in its cheapest one."""
    least = sum(map(min, zip(*(window.daemons for window in windows), strict=True)))
    return [window.instructions - sum(window.daemons) + least for window in windows]


def separate_daemons() -> None:
    """Give each other session of the emulated machine a cgroup, which also counts the programs it starts."""
    for cgroup in _DAEMONS.glob("[0-9]*"):
        with suppress(OSError):  # Only those of ended daemons are empty.
            cgroup.rmdir()
    for pid in (_DAEMONS.parent / "cgroup.procs").read_text().split():
        with suppress(ProcessLookupError):
            # The kernel's threads have the session 0.
            if (session := os.getsid(int(pid))) not in (0, os.getsid(0)):
                (cgroup := _DAEMONS / str(session)).mkdir(parents=True, exist_ok=True)
                (cgroup / "cgroup.procs").write_text(pid)


def purge(lab: Lab) -> None:
    """Empty the datapaths, or the switches would spend a load's time on the cached flows of the last one."""
    for host in lab.hosts.values():
        if host.agent is not None:
            host.switch.appctl("revalidator/purge")


def _has_cache(lab: Lab) -> bool:
    host = lab.host("h1")
    return host.agent is not None and 'fast_path = "on"' in host.agent_options.read_text()


def compile_program() -> None:
    PROGRAM.parent.mkdir(exist_ok=True)
    subprocess.run(["gcc", "-O2", "-pthread", "-o", PROGRAM, FRAME / "exchanges.c"], check=True)
