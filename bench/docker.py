"""How long `docker run` waits for its network: from the call to the first ping across hosts.

    bench/run docker [--runs 15] [--containers 100]

A container that pings the other host from its first moment on is created and started by the engine's API; it
notes the time when the first answer is back (to 10 ms). Plait's network and Docker's own overlay (a swarm of
two hosts) take turns with no network at all, each on real engines in a lab of its own. Then many containers,
filtered as members of one group, are started at once over three hosts, each sends to every other one, and all
are removed.
"""

import argparse
import os
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.meeting import unmet

from frame.meters import wait_calm
from frame.record import Record
from plait.intent import Intent, audit
from plait.lab.engine import Engine, start_engines
from plait.lab.host import PHYSICAL
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import SUBNET_V4
from plait.lab.waiting import wait_until
from plait.store import keys

PUBLISHED = "10000-10599:10000-10599/udp"
NETWORK = "bench"
AT_ONCE = 8
"""Concurrent calls to each engine; the rest wait, as a user's would."""


@dataclass(frozen=True)
class Side:
    """A network on the first engine, and the address that is pinged on the second one."""

    name: str
    engine: Engine
    far: str


def first_ping_ms(engine: Engine, network: str, far: str) -> float:
    """Milliseconds from the call that creates a container to its first answer; it is removed again."""
    wait = f"ping -i 0.01 {far} | head -n 2 >/dev/null; " if far else ""
    command = ["sh", "-c", f"{wait}cat /proc/uptime; sleep 600"]
    container = {"Image": IMAGE, "Cmd": command, "HostConfig": {"NetworkMode": network}}
    began = _uptime_s()
    id = engine.ask("POST", "/containers/create", container)["Id"]
    engine.ask("POST", f"/containers/{id}/start")
    logs = wait_until(lambda: engine.docker("logs", id), f"{id[:12]} is there", timeout_s=60, every_s=0.02)
    engine.ask("DELETE", f"/containers/{id}?force=true")
    return 1000 * (float(logs.split()[0]) - began)


def _uptime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


@contextmanager
def plait(hosts: int, *groups: str, outside: bool = False) -> Iterator[tuple[Lab, list[Engine]]]:
    """Yield engines on a Plait network, which may have egress; its containers are in new security groups."""
    with Lab.up(f"b{os.getpid()}-plait", hosts=hosts, outside=outside) as lab:
        lab.start_agents(docker=True)
        for group in groups:
            lab.frontend.run(lambda intent, name=group: intent.groups.create(name))
        options = [f"--opt=plait.network={NETWORK}", *(f"--opt=plait.groups={group}" for group in groups)]
        if outside:
            options.append(f"--opt=plait.external={_internet(lab)}")
        engines = list(start_engines(lab.hosts.values()).values())
        for engine in engines:
            drivers = ("--driver", "plait", "--ipam-driver", "plait")
            engine.docker("network", "create", *drivers, *options, NETWORK)
        yield lab, engines


def _internet(lab: Lab) -> str:
    """The name of an external network on the hosts' uplinks."""

    async def make(intent: Intent) -> str:
        await intent.networks.create("internet", physical=PHYSICAL)
        await intent.subnets.create("internet", SUBNET_V4, pool=("203.0.113.20", "203.0.113.99"))
        return "internet"

    return lab.frontend.run(make)


@contextmanager
def overlay() -> Iterator[tuple[Lab, list[Engine]]]:
    """Engines that are a swarm; without agents."""
    with Lab.up(f"b{os.getpid()}-overlay", hosts=2) as lab:
        engines = [Engine(host) for host in lab.hosts.values()]
        for engine in engines:
            engine.start()
        first, second = engines
        address = first.host.address
        first.docker("swarm", "init", "--advertise-addr", address, "--listen-addr", f"{address}:2377")
        token = first.docker("swarm", "join-token", "--quiet", "worker")
        own = second.host.address
        second.docker("swarm", "join", "--token", token, "--advertise-addr", own, f"{address}:2377")
        first.docker("network", "create", "--driver", "overlay", "--attachable", NETWORK)
        yield lab, engines


def side(name: str, engines: list[Engine]) -> Side:
    """Return a side with a container to ping on the second host."""
    engines[1].docker("run", "--detach", "--name", "far", "--network", NETWORK, IMAGE, "sleep", "36000")
    shown = '{{(index .NetworkSettings.Networks "' + NETWORK + '").IPAddress}}'
    return Side(name, engines[0], engines[1].docker("inspect", "--format", shown, "far"))


def one_by_one(record: Record, runs: int) -> None:
    with ExitStack() as stack:
        labs = {"Plait": stack.enter_context(plait(2)), "Docker's overlay": stack.enter_context(overlay())}
        sides = [side(name, engines) for name, (_, engines) in labs.items()]
        wait_calm([labs["Plait"][0]])
        took: dict[str, list[float]] = {each.name: [] for each in sides}
        bare: dict[str, list[float]] = {each.name: [] for each in sides}
        for run in range(runs + 1):
            for each in sides:
                without = first_ping_ms(each.engine, "none", "")
                with_network = first_ping_ms(each.engine, NETWORK, each.far)
                if run:  # the first one also warms caches
                    bare[each.name].append(without)
                    took[each.name].append(with_network)
        for each in sides:
            record.add("docker run, no network", bare[each.name], who=each.name)
            record.add("docker run, first ping", took[each.name], who=each.name)
            without = statistics.median(bare[each.name])
            more = [value - without for value in took[each.name]]
            record.add("docker run, what the network takes", more, who=each.name)


def with_published_ports(record: Record, runs: int) -> None:
    """A container with hundreds of published ports, and one without, in turns."""
    with plait(1, outside=True) as (lab, (engine,)):
        took: dict[str, list[float]] = {"without": [], "with": []}
        for run in range(runs + 1):
            for which, options in {"without": (), "with": ("--publish", PUBLISHED)}.items():
                wait_calm([lab])
                began = time.monotonic()
                engine.docker("run", "--detach", "--network", NETWORK, *options, IMAGE, "sleep", "36000")
                if run:  # the first one also warms caches
                    took[which].append(time.monotonic() - began)
                remove_all(engine)
        without = statistics.median(took["without"])
        more = [value - without for value in took["with"]]
        record.add("docker run, what 600 published ports take", more, unit="s")


def all_at_once(record: Record, count: int) -> None:
    """Many containers over three hosts: each reaches every other one, and all leave nothing."""
    at = f"{count} on 3 hosts"
    with plait(3, "members") as (lab, engines):
        before = residue(lab)

        def start(number: int) -> None:
            options = ("--detach", "--name", f"c{number}", "--network", NETWORK)
            engines[number % 3].docker("run", *options, IMAGE, "sleep", "36000", timeout_s=600)

        began = time.monotonic()
        with ThreadPoolExecutor(3 * AT_ONCE) as pool:
            list(pool.map(start, range(count)))
        record.add("containers at once, started", [time.monotonic() - began], at=at, unit="s")
        asked = places(lab, engines)
        began = time.monotonic()
        missed = unmet(asked)
        record.add("containers at once, all asked by all", [time.monotonic() - began], at=at, unit="s")
        pairs = f"{len(asked) * (len(asked) - 1):,} pairs"
        record.add("containers at once, not reached", [len(missed)], at=pairs, unit="")
        differences = sum(map(len, lab.differences().values()))
        record.add("containers at once, flows that differ", [differences], at=at, unit="")
        began = time.monotonic()
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(remove_all, engines))
        record.add("containers at once, removed", [time.monotonic() - began], at=at, unit="s")
        left = residue(lab) - before
        record.add("containers at once, left of them", [len(left)], at=at, unit="")


def places(lab: Lab, engines: list[Engine]) -> dict[str, Path]:
    """The network namespace of each container's address."""
    namespaces = {name: at for engine in engines for name, at in engine.namespaces().items()}
    ports = lab.frontend.run(lambda intent: intent.ports.list(network=NETWORK))
    return {port.ips[0]: namespaces[port.name] for port in ports}


def residue(lab: Lab) -> set[str]:
    """Return leftovers of containers: records and faults in the store; devices, flows, connections."""
    stored = lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    left = {key for key in stored if not key.startswith((keys.CURSORS, keys.HEALTH, keys.HOSTS))}
    left.update(lab.frontend.run(lambda intent: audit(intent.store)))
    for name, host in lab.hosts.items():
        found = [*host.run("ls", "/sys/class/net").split(), *host.switch.flows()]
        found += host.switch.appctl("dpctl/dump-conntrack").splitlines()
        left.update(f"{name}: {each}" for each in found)
    return left | {f"{name}: {each}" for name, all in lab.differences().items() for each in all}


def remove_all(engine: Engine) -> None:
    engine.docker("rm", "--force", *engine.docker("ps", "--all", "--quiet").split(), timeout_s=600)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument(
        "--containers", type=int, default=100, help="started at once over three hosts; 0: none"
    )
    options = parser.parse_args()
    record = Record("docker")
    one_by_one(record, options.runs)
    with_published_ports(record, options.runs)
    if options.containers:
        all_at_once(record, options.containers)


if __name__ == "__main__":
    main()
