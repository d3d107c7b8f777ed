"""What a user of Docker feels: commands and DNS in a default cluster, beside Docker's bridge.

    bench/run bridge [--turns 12] [--parts run compose dns crowd] [--docker sid] [--earlier COMMIT] [--brief]

One host has Plait as `plait cluster init` sets it up, and another has only Docker. They take turns in
alternating order, and each ratio is that of one turn. The fast path is off, as with the kernel's datapath.
`--docker` is the Debian release whose Docker both have, or `installed`. With `--earlier`, the agent of that
commit takes turns, too, in an equal lab of its own; six turns then have each order once.
"""

import argparse
import json
import os
import socket
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import cycle, islice, permutations
from statistics import median
from unittest.mock import patch

import dns.message
from tests.earlier import unpack
from tests.lab.costs import commits, twenty_services
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import says
from tests.lab.docker.dns_server import OWN_NAMES, dns_server

from frame.meters import cpu_s, cpu_with_children_s, pids
from frame.record import Record
from peers.docker_release import NEWEST, use_docker_of
from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.host import plait_command
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import RESOLVERS

PLAIT, BRIDGE = "Plait", "Docker's bridge"
UP, RESTART, DOWN = ("up", "--detach"), ("restart", "-t0"), ("down", "-t0")
CROWD = 200
FIRST_CLUSTER = "b61fbb31"
"""From this commit on, an earlier agent runs with today's options of a cluster."""
SETTLES_S = 0.5
"""The agent's work after a command counts as the command's, and must not slow the other side."""


class Comparison:
    def __init__(self, labs: dict[str, Lab], engines: dict[str, Engine], turns: int, part: str) -> None:
        self.lab, self.engines, self.count = labs[PLAIT], engines, turns
        self.record = Record("bridge", part=part)
        self._docker = f"Docker {engines[PLAIT].ask('GET', '/version')['Version']}"
        self.took_ms: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        self._cpu_ms: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        self._agents = {who: pids(lab)["h1/agent"] for who, lab in labs.items()}
        self._daemons = [
            pid for name, pid in pids(labs[PLAIT]).items() if name.startswith("h1/ovs") or "etcd" in name
        ]
        self._daemons_ms: dict[str, list[float]] = defaultdict(list)

    def turns(self, count: int = 0) -> Iterator[tuple[str, Engine]]:
        for order in islice(cycle(permutations(sorted(self.engines.items()))), count or self.count):
            yield from order

    def measure(self, what: str, who: str, command: Callable[[], object]) -> None:
        before = cpu_with_children_s(self._agents.get(who, 0))
        daemons_s = sum(map(cpu_s, self._daemons))
        self.took_ms[what][who].append(elapsed_ms(command))
        if who == PLAIT:
            self._daemons_ms[what].append(1000 * (sum(map(cpu_s, self._daemons)) - daemons_s))
        time.sleep(SETTLES_S)
        if who in self._agents:
            self._cpu_ms[what][who].append(1000 * (cpu_with_children_s(self._agents[who]) - before))

    def report(self) -> None:
        for what, sides in self.took_ms.items():
            for who, values in sides.items():
                self.record.add(what, values, who=who, at=self._docker)
            self.record.add(f"{what}, ratio", ratios(sides, BRIDGE), unit="x")
            if what in self._daemons_ms:
                self.record.add(f"{what}, the CPU of Open vSwitch and etcd", self._daemons_ms[what])
            for who, values in (cpu_ms := self._cpu_ms[what]).items():
                self.record.add(f"{what}, the agent's CPU", values, who=who)
                if who != PLAIT:
                    self.record.add(f"{what}, ratio", ratios(sides, who), at=who, unit="x")
                    self.record.add(f"{what}, the agent's CPU, ratio", ratios(cpu_ms, who), at=who, unit="x")
        self.took_ms.clear()


def ratios(sides: dict[str, list[float]], peer: str) -> list[float]:
    return [ours / theirs for ours, theirs in zip(sides[PLAIT], sides[peer], strict=True)]


def elapsed_ms(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return 1000 * (time.perf_counter() - began)


def start(engine: Engine, *options: str) -> None:
    engine.docker("run", "--detach", "--network=web", *options, IMAGE, "sleep", "36000")


def run(sides: Comparison) -> None:
    for who, engine in sides.turns():
        for flag, options in {"": (), " -p": ("-p8080:80",)}.items():
            sides.measure(f"docker run{flag}", who, partial(start, engine, "--name=one", *options))
            sides.measure(f"docker rm{flag}", who, partial(engine.docker, "rm", "--force", "one"))


def compose(sides: Comparison, commands: Sequence[tuple[str, str]] = (UP, RESTART, DOWN)) -> None:
    counts = []
    for who, engine in sides.turns():
        file, before = twenty_services(engine, on_plait=who != BRIDGE), commits(sides.lab)
        for command in commands:
            work = partial(engine.compose, f"--file={file}", *command, timeout_s=300)
            sides.measure(f"compose {command[0]}", who, work)
            if (who, command) == (PLAIT, UP):
                counts.append(commits(sides.lab) - before)
    sides.record.add("compose up, commits", counts, unit="")


def brief(sides: Comparison) -> None:
    for who, engine in sides.turns(3 * sides.count):
        sides.measure("docker run", who, partial(start, engine, "--name=one"))
        engine.docker("rm", "--force", "one")
    sides.report()
    compose(sides, (UP, DOWN))


def names(sides: Comparison) -> None:
    """On the bridge, an alias stands for the service."""
    for who, engine in sides.engines.items():
        start(engine, "--label=plait.service=shop:80" if who != BRIDGE else "--network-alias=shop")
        wait_until(partial(says, engine, "exec", "client", "nslookup", "-type=A", "shop."), "it has its name")
    outside = next(name for name in OWN_NAMES if "." in name)
    for who, engine in sides.turns():
        for what, name in (("DNS, a service", "shop"), ("DNS, a repeated outside name", outside)):
            sides.took_ms[what][who].append(lookup_ms(str(engine.namespaces()["client"]), name))
    client = str(sides.engines[PLAIT].namespaces()["client"])
    direct = [lookup_ms(client, "shop", RESOLVERS[0]) for _ in range(sides.count)]
    sides.record.add("DNS, a service, without Docker's forwarding", direct)


def lookup_ms(namespace: str, name: str, server: str = "127.0.0.11") -> float:
    """Return the median of 100 queries in a container, by default to Docker's resolver."""
    query, answers = dns.message.make_query(name, "A").to_wire(), []
    with netns.inside(namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) as client:
        client.settimeout(5)

        def look_up() -> None:
            client.sendto(query, (server, 53))
            answers.append(client.recv(512))

        took_ms = median(elapsed_ms(look_up) for _ in range(100))
    assert all(dns.message.from_wire(answer).answer for answer in answers), f"{name} has no address"
    return took_ms


def crowd(sides: Comparison) -> None:
    took_ms = defaultdict(list)
    for who, engine in sides.turns(CROWD):
        if who in (PLAIT, BRIDGE):
            took_ms[who].append(elapsed_ms(partial(start, engine)))
    growth = {who: median(ms[-sides.count :]) / median(ms[: sides.count]) for who, ms in took_ms.items()}
    what = f"the last of {CROWD} starts beside the first"
    for who, factor in growth.items():
        sides.record.add(what, [factor], who=who, unit="x")
    sides.record.add(f"{what}, ratio", [growth[PLAIT] / growth[BRIDGE]], unit="x")


@contextmanager
def two_hosts() -> Iterator[tuple[Lab, dict[str, Engine]]]:
    with (
        Lab.up(f"b{os.getpid()}-bridge", hosts=2, provider=True, cluster=True, fast_path=False) as lab,
        dns_server(netns.RUN_NETNS / lab.provider.far),
    ):
        lab.host("h1").start_agent(docker=True, dns_upstreams=FAR_V4)
        lab.wait_ready("h1")
        lab.host("h2").switch.kill_vswitchd()
        Engine(lab.host("h2")).configuration.write_text(json.dumps({"dns": [FAR_V4]}))
        ours, theirs = start_engines(lab.hosts.values()).values()
        create_network("web", ours)
        theirs.docker("network", "create", "web")
        yield lab, {PLAIT: ours, BRIDGE: theirs}


@contextmanager
def earlier_host(commit: str) -> Iterator[tuple[Lab, Engine]]:
    name = f"b{os.getpid()}-earlier"
    is_cluster = not subprocess.call(["git", "merge-base", "--is-ancestor", FIRST_CLUSTER, commit])
    with (
        Lab.up(
            name, hosts=2, provider=True, store="etcd", encryption=True, cluster=is_cluster, fast_path=False
        ) as lab,
        dns_server(netns.RUN_NETNS / lab.provider.far),
    ):
        with patch.dict(os.environ, PYTHONPATH=str(unpack(commit, lab.directory))):
            lab.host("h1").start_agent(docker=True, dns_upstreams=FAR_V4)
            lab.host("h1").run(plait_command(), "host-uplink", "enable")
        lab.wait_ready("h1")
        lab.host("h2").switch.kill_vswitchd()
        engine = start_engines([lab.host("h1")])["h1"]
        create_network("web", engine)
        yield lab, engine


def main() -> None:
    parts = {"run": run, "compose": compose, "dns": names, "crowd": crowd}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--turns", type=int, default=12)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--docker", default=NEWEST)
    parser.add_argument("--earlier")
    parser.add_argument("--brief", action="store_true", help="only `docker run`, `compose up` and `down`")
    options = parser.parse_args()
    use_docker_of(options.docker)
    with two_hosts() as (lab, engines), ExitStack() as stack:
        labs = {PLAIT: lab}
        if options.earlier:
            who = f"Plait at {options.earlier}"
            labs[who], engines[who] = stack.enter_context(earlier_host(options.earlier))
        for engine in engines.values():
            engine.docker("run", "--detach", "--network=web", "--name=client", IMAGE, "sleep", "36000")
        chosen = "" if options.parts == list(parts) else "-".join(options.parts)
        sides = Comparison(labs, engines, options.turns, "brief" if options.brief else chosen)
        for part in [brief] if options.brief else [parts[name] for name in options.parts]:
            part(sides)
            sides.report()


if __name__ == "__main__":
    main()
