"""One host with 10, 100 and 1,000 real containers in one network, beside Docker's bridge.

    bench/run density [--sizes 10 100 1000] [--turns 9] [--sides plait bridge] [--docker sid] [--busy]

At each size it measures one more start and removal, DNS, memory, a restart of the agent, and a restart of
Docker, which starts all containers at once as after a boot. Each container is a web server of a Compose
project with 20 services. It answers by name if its neighbour resolves the name and fetches its host name.

One population grows through the sizes, first on Plait and then on the bridge. 1,000 containers need
`net.ipv4.neigh.default.gc_thresh3` of 16,000, which the benchmark does not set. `--busy` leaves out the
elapsed times, for a machine that does other work.
"""

import argparse
import os
import signal
import socket
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median

import dns.message
from tests.lab.docker.conftest import create_network

from bridge import BRIDGE, PLAIT, elapsed_ms, lookup_ms
from frame.meters import cpu_with_children_s, memory_mb, pids
from frame.record import Record
from peers.docker_release import NEWEST, use_docker_of
from plait.lab import netns
from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import WaitedInVain, wait_until

SUBNET = "--subnet=10.64.0.0/20"
SERVICES = 20
AT_ONCE = 16
SETTLES_S = 3.0
"""The daemons' work for so long after a command counts as the command's."""
REST_S = 20.0
STALLED_S = 180.0
DOCKER_S = 3600
DOCKERD = f"--shutdown-timeout={DOCKER_S}", "--containerd=/run/containerd/containerd.sock"
"""By default dockerd ends after 15 s, whether its containers have stopped or not."""
START_CONTAINERD = """
cd "$1"
echo 'version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]' >containerd.toml
containerd --config=containerd.toml --root="$1/images/containerd-service" >containerd.log 2>&1 &
"""
"""As on a server, containerd outlives dockerd. One that dockerd starts gets only 15 s to find its shims."""
SHIM_GROUP = "io.containerd.runc.v2.group"
"""A project's containers share a shim, as a pod's do. About 850 idle shims would keep two cores busy."""
AGENT = "the agent"
START = "one more start"


class CrowdedHost:
    """A host with Docker and the containers `names`. `who` is `BRIDGE`, or a version of Plait."""

    def __init__(self, lab: Lab, who: str) -> None:
        self.lab, self.who, self.host = lab, who, lab.host("h1")
        self.has_plait = who != BRIDGE
        self.names: list[str] = []
        if self.has_plait:
            self.start_agent()
        else:
            self.host.switch.kill_vswitchd()
        self.engine = Engine(self.host)
        self.engine.start()
        self.engine.kill_dockerd(signal.SIGTERM)
        self.engine.inside("sh", "-c", START_CONTAINERD, "sh", str(self.host.directory))
        self.engine.start_dockerd(*DOCKERD)
        if self.has_plait:
            create_network("web", SUBNET, self.engine)
        else:
            self.engine.docker("network", "create", SUBNET, "web")

    def start_agent(self) -> None:
        self.host.start_agent(docker=True, dns_upstreams=FAR_V4)
        self.lab.wait_ready("h1", timeout_s=STALLED_S)

    def daemons(self) -> dict[str, int]:
        """Return the ids of the processes that are measured."""
        commands = {"dockerd": "^dockerd ", "the resolver": "plait.features.dns "}
        recorded = {AGENT: "h1/agent", "Open vSwitch": "h1/ovs-vswitchd"}
        alive = pids(self.lab)
        found = {name: alive[process] for name, process in recorded.items() if process in alive}
        for name, command in commands.items():
            search = ["pgrep", "--newest", "--full", f"{command}.*{self.host.directory}/"]
            if pid := subprocess.run(search, capture_output=True, check=False).stdout:
                found[name] = int(pid)
        return found

    def start(self, number: int) -> str:
        name = f"c{number}"
        project = f"shop{number // SERVICES}"
        labels = {"project": project, "service": name, "oneoff": "False"}
        settings = {
            "Image": IMAGE,
            "Hostname": name,
            "Cmd": ["httpd", "-f", "-h", "/etc"],
            "StopSignal": "SIGKILL",
            "Labels": {f"com.docker.compose.{key}": value for key, value in labels.items()},
            "HostConfig": {
                "NetworkMode": "web",
                "RestartPolicy": {"Name": "always"},
                "Annotations": {SHIM_GROUP: project},
            },
        }
        self.engine.ask("POST", f"/containers/create?name={name}", settings)
        self.engine.docker("start", name, timeout_s=DOCKER_S)
        return name

    def grow(self, size: int) -> None:
        with ThreadPoolExecutor(AT_ONCE) as pool:
            self.names += pool.map(self.start, range(len(self.names), size))

    def running(self) -> int:
        return len(self.engine.docker("ps", "--quiet", "--filter=status=running", timeout_s=DOCKER_S).split())

    def start_docker(self) -> None:
        """Return when all containers run, or no further one starts."""
        self.engine.start_dockerd(*DOCKERD, timeout_s=DOCKER_S)
        self._wait_for_all(self.running)
        for listed in self.engine.ask("GET", "/containers/json?all=true"):
            if listed["State"] != "running":
                state = self.engine.ask("GET", f"/containers/{listed['Id']}/json")["State"]
                print(f"{listed['Names'][0]} is left down: {state}", flush=True)

    def answering(self) -> int:
        """Return how many containers answer by name."""
        namespaces, answered = self.engine.namespaces(), set[str]()
        clients = dict(zip(self.names, [*self.names[1:], self.names[0]], strict=True))

        def ask(name: str) -> None:
            if clients[name] in namespaces and answers(name, namespaces[clients[name]]):
                answered.add(name)

        def ask_the_rest() -> int:
            with ThreadPoolExecutor(AT_ONCE) as pool:
                list(pool.map(ask, clients.keys() - answered))
            return len(answered)

        self._wait_for_all(ask_the_rest)
        return len(answered)

    def _wait_for_all(self, count: Callable[[], int]) -> None:
        counts = [0]

        def is_complete() -> bool:
            counts.append(count())
            return counts[-1] == len(self.names)

        with suppress(WaitedInVain):  # The figures show how many are missing.
            wait_until(is_complete, "all are there", timeout_s=STALLED_S, state=lambda: counts[-1])

    def settle(self) -> None:
        """Wait until the agent has stopped working, for example on the inspections after a restart."""
        if not self.has_plait:
            return
        agent = self.daemons()[AGENT]

        def rests() -> bool:
            before = cpu_with_children_s(agent)
            time.sleep(SETTLES_S)
            return cpu_with_children_s(agent) - before < 0.03 * SETTLES_S

        wait_until(rests, "the agent rests", timeout_s=DOCKER_S, every_s=0)


def answers(name: str, client: Path) -> bool:
    """Whether the container with a name answers a client (a network namespace) that knows only the name."""
    udp, tcp = netns.inside(str(client), lambda: (socket.socket(type=socket.SOCK_DGRAM), socket.socket()))
    with udp, tcp, suppress(OSError):
        udp.settimeout(10)
        tcp.settimeout(10)
        udp.sendto(dns.message.make_query(name, "A").to_wire(), ("127.0.0.11", 53))
        for records in dns.message.from_wire(udp.recv(512)).answer:
            tcp.connect((str(records[0]), 80))
            tcp.sendall(b"GET /hostname HTTP/1.0\r\n\r\n")
            with tcp.makefile() as response:
                return response.read().endswith(f"\n{name}\n")
    return False


class Measurement:
    """The figures of one host at its present size. `medians` has those of all sizes so far."""

    def __init__(self, crowd: CrowdedHost, record: Record, *, is_busy: bool) -> None:
        self.crowd, self.record, self.is_busy = crowd, record, is_busy
        self.medians: dict[str, list[float]] = defaultdict(list)
        self._turns: dict[str, list[float]] = defaultdict(list)

    def add(self, what: str, values: list[float], unit: str) -> None:
        self.record.add(what, values, who=self.crowd.who, at=f"{len(self.crowd.names):,}", unit=unit)
        self.medians[what].append(median(values))

    @contextmanager
    def cpu(self, what: str, per: float = 1) -> Iterator[None]:
        """Note the CPU time of each daemon for the block. A daemon may begin in it."""
        before = {pid: cpu_with_children_s(pid) for pid in self.crowd.daemons().values()}
        yield
        for name, pid in self.crowd.daemons().items():
            used_s = cpu_with_children_s(pid) - before.get(pid, 0)
            self._turns[f"{what}, CPU of {name}"].append(1000 * used_s / per)

    def timed(self, what: str, work: Callable[[], object], settle: Callable[[], None]) -> None:
        with self.cpu(what):
            took_ms = elapsed_ms(work)
            settle()
        if not self.is_busy:
            self._turns[what].append(took_ms)

    def save(self) -> None:
        for what, values in self._turns.items():
            self.add(what, values, "ms")
        self._turns.clear()

    def one_more(self, turns: int) -> None:
        crowd, pause = self.crowd, partial(time.sleep, SETTLES_S)
        for number in range(len(crowd.names), len(crowd.names) + turns):
            self.timed(START, partial(crowd.start, number), pause)
            self.timed("its removal", partial(crowd.engine.docker, "rm", "--force", f"c{number}"), pause)
        self.save()
        if len(of_agent := self.medians[f"{START}, CPU of {AGENT}"]) > 1:
            self.add(f"{START}, CPU of {AGENT}, ratio to the first size", [of_agent[-1] / of_agent[0]], "x")

    def rest_and_names(self) -> None:
        crowd = self.crowd
        with self.cpu("a second at rest", per=REST_S):
            time.sleep(REST_S)
        self.add("containers that answer by name", [crowd.answering()], "")
        client = str(crowd.engine.namespaces()[crowd.names[0]])
        with self.cpu("1,000 lookups"):
            took_ms = [lookup_ms(client, crowd.names[-1]) for _ in range(10)]
        if not self.is_busy:
            self.add("a lookup", took_ms, "ms")
        self.save()

    def resources(self, when: str) -> None:
        for name, pid in self.crowd.daemons().items():
            self.add(f"peak memory of {name}, {when}", [memory_mb(pid, "VmHWM")], "MB")
            self.add(f"descriptors of {name}, {when}", [len(os.listdir(f"/proc/{pid}/fd"))], "")

    def restart_agent(self) -> None:
        self.crowd.host.kill_agent(signal.SIGTERM)
        self.timed("restart of the agent", self.crowd.start_agent, self.crowd.settle)
        self.save()

    def restart_docker(self) -> None:
        crowd = self.crowd
        crowd.engine.kill_dockerd(signal.SIGTERM, timeout_s=DOCKER_S)
        crowd.settle()
        self.timed("all at once", crowd.start_docker, crowd.settle)
        self.save()
        self.add("containers left down after Docker's restart", [len(crowd.names) - crowd.running()], "")
        self.add("containers that answer by name after it", [crowd.answering()], "")

    def run(self, turns: int) -> None:
        self.crowd.settle()
        self.one_more(turns)
        self.rest_and_names()
        self.resources("grown")
        if self.crowd.who == PLAIT:
            self.restart_agent()
        self.restart_docker()
        self.resources("restarted")
        if self.crowd.who == PLAIT:
            self.crowd.lab.wait_ready("h1", timeout_s=STALLED_S)


def main() -> None:
    sides = {"plait": PLAIT, "bridge": BRIDGE}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 100, 1000])
    parser.add_argument("--turns", type=int, default=9)
    parser.add_argument("--sides", nargs="+", choices=sides, default=list(sides))
    parser.add_argument("--docker", default=NEWEST)
    parser.add_argument("--busy", action="store_true")
    options = parser.parse_args()
    use_docker_of(options.docker)
    record = Record("density", part=options.sides[0] if len(options.sides) == 1 else "")
    for side in options.sides:
        with Lab.up(f"b{os.getpid()}-{side}", hosts=1, provider=True, cluster=True, fast_path=False) as lab:
            measurement = Measurement(CrowdedHost(lab, sides[side]), record, is_busy=options.busy)
            for size in sorted(options.sizes):
                measurement.crowd.grow(size)
                measurement.run(options.turns)


if __name__ == "__main__":
    main()
