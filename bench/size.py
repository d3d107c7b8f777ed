"""The cost of ten times the usual size: a store with 100,000 ports, and what one host may have of each thing.

    bench/run size [--share 1.0] [--store URL] [--lab projects|made]

Each size is built in halves. Figures are CPU seconds and memory of Plait's own processes. Other work on the
machine raises CPU times by up to a half, so they are upper bounds. "Store" is a frontend and the commands,
with SQLite in a folder of its own unless `--store` names an empty store. "Host" is what an agent does with
its view: it takes it in, compiles it, and finds the difference to the switch. "Switch" is a real agent with
etcd and Open vSwitch's userspace datapath; its ports are patch ports, without containers or traffic. A
project has a network, and two security groups with a port each, which allow each other on TCP port 80.
"""

import argparse
import asyncio
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from itertools import permutations
from multiprocessing import get_context

from frame import plan
from frame.meters import cpu_s as cpu_s_of
from frame.meters import memory_mb, pids, wait_calm
from frame.record import Record
from plait.agent.engine import Engine
from plait.intent import Intent, PortSpec
from plait.intent.external.publishing import PortNumber
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.outside import SUBNET_V4
from plait.lab.waiting import wait_until
from plait.model import codec
from plait.model.entities import Endpoint, FixedAddress, LiveHost, Network, Port, Transport
from plait.model.routing.external import HostSnatAddresses, Publication, RouterGateway
from plait.model.routing.routers import Router, RouterInterface
from plait.model.security.policy import Direction, Group, Protocol, Rule
from plait.model.view.announced import endpoint_of
from plait.model.view.records import Attachment, Change, Tunnels, Uplinks
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import Put
from plait.store.open import open_store

HOSTS = 50
PLUGGED_AT_ONCE = 200
LEASE_S = 7200

Build = Callable[[int], Sequence[Change]]


def cpu_s(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


# -- one host


def base() -> Iterator[Change]:
    yield Change(Tunnels, "", Tunnels(((Transport.VXLAN, 65001),)))
    yield Change(Uplinks, "", Uplinks((("wan", 64001),)))
    for number in (1, 2):
        yield Change(LiveHost, f"h{number}", LiveHost(name=f"h{number}", vtep=f"172.16.0.{number}"))
    yield Change(Network, "ext", Network(id="ext", name="ext", vni=900, physical="wan"))
    exit = HostSnatAddresses(
        host="h1", network="ext", mac="02:ee:00:00:00:01", addresses=(FixedAddress("e", "192.0.2.1"),)
    )
    yield Change(HostSnatAddresses, exit.id, exit)
    yield Change(Group, "g", Group(id="g", name="g"))
    yield Change(Network, "n", Network(id="n", name="n", vni=1000))
    yield Change(Router, "r", Router(id="r", name="r", vni=901, gateway=RouterGateway(network="ext")))
    interface = RouterInterface(
        router="r", network="n", subnet="s", prefix="10.0.0.0/8", address="10.0.0.1", mac="02:99:00:00:00:01"
    )
    yield Change(RouterInterface, interface.id, interface)
    yield from own(0, "n", "g")


def address(number: int) -> str:
    return f"10.{1 + (number >> 16)}.{number >> 8 & 255}.{number & 255}"


def mac(number: int) -> str:
    return f"02:00:00:{number >> 16:02x}:{number >> 8 & 255:02x}:{number & 255:02x}"


def own(number: int, network: str, *groups: str) -> Sequence[Change]:
    id, fixed = f"own{number}", FixedAddress("s", address(number))
    port = Port(
        id=id, name=id, network=network, mac=mac(number), addresses=(fixed,), host="h1", groups=groups
    )
    return [Change(Port, id, port), Change(Attachment, id, Attachment(id, number + 1))]


def far_port(number: int) -> Sequence[Change]:
    id = f"far{number}"
    ips = (address(number + 1), f"fd00::{number + 1:x}")
    return [Change(Endpoint, id, Endpoint(network="n", port=id, mac=mac(number), host="h2", ips=ips))]


def network(number: int) -> Sequence[Change]:
    id = f"n{number}"
    return [Change(Network, id, Network(id=id, name=id, vni=5000 + number)), *own(number + 1, id, "g")]


def routed(number: int, router: int | None = None) -> Sequence[Change]:
    router = number if router is None else router
    id, first = f"r{router}", address(256 * number).removesuffix(".0")
    interface = RouterInterface(
        router=id,
        network=f"n{number}",
        subnet=f"s{number}",
        prefix=f"{first}.0/24",
        address=f"{first}.1",
        mac="02:99:00:00:00:01",
    )
    made = Router(id=id, name=id, vni=100_000 + router)
    return [*network(number), Change(Router, id, made), Change(RouterInterface, interface.id, interface)]


def project(number: int) -> Sequence[Change]:
    network = Network(id=f"n{number}", name=f"n{number}", vni=5000 + number)
    changes = [Change(Network, network.id, network)]
    for port, (id, other) in enumerate(group_pairs(number), 2 * number + 1):
        allow = Rule(
            id=id,
            name=id,
            group=id,
            direction=Direction.INGRESS,
            protocol=Protocol.TCP,
            ports=(80, 80),
            remote_group=other,
        )
        changes += Change(Group, id, Group(id=id, name=id)), Change(Rule, id, allow)
        changes += own(port, network.id, id)
    return changes


def group_pairs(project: int) -> Iterator[tuple[str, ...]]:
    """Return each security group of a project, with the other one."""
    return permutations((f"a{project}", f"b{project}"))


def rule(number: int) -> Sequence[Change]:
    id = f"rule{number}"
    ports = (number + 1, number + 1)
    made = Rule(
        id=id,
        name=id,
        group="g",
        direction=Direction.INGRESS,
        protocol=Protocol.TCP,
        ports=ports,
        remote_group="web",
    )
    return [Change(Rule, id, made)]


def published(number: int) -> Sequence[Change]:
    id = f"published{number}"
    made = Publication(
        id=id,
        name=id,
        network="ext",
        protocol=Protocol.TCP,
        number=number + 1,
        target_port=80,
        port="own0",
        port_network="n",
        inside=(address(0),),
    )
    return [Change(Publication, id, made)]


THINGS: dict[str, tuple[int, Build]] = {
    "ports elsewhere in one network": (20_000, far_port),
    "projects": (1_000, project),
    "networks with a router each": (1_000, routed),
    "networks on one router": (1_000, partial(routed, router=0)),
    "rules in one group": (5_000, rule),
    "published ports": (10_000, published),
}


def build(what: str, count: int) -> tuple[float, float, float, int]:
    """In a process of its own: CPU seconds of all, of one more (ms), MB at the highest, and flows."""
    _, make = THINGS[what]
    engine = Engine("h1")

    def take_in(changes: Sequence[Change]) -> None:
        engine.change(changes)
        engine.open_gate()
        asyncio.run(compiled())
        while engine.switch.take(10_000):
            engine.switch.committed()

    async def compiled() -> None:
        running = asyncio.create_task(engine.run())
        while engine.behind or not engine.gate.is_open:  # noqa: ASYNC110 - nobody says so
            await asyncio.sleep(0)
        running.cancel()

    everything = [*base(), *(change for number in range(count) for change in make(number))]
    all_s = cpu_s(lambda: take_in(everything))
    one_s = min(cpu_s(lambda number=number: take_in(make(number))) for number in range(count, count + 9))
    return (
        all_s,
        1000 * one_s,
        resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024,
        len(engine.compiler.flows),
    )


def host(record: Record, share: float) -> None:
    for what, (full, _) in THINGS.items():
        for count in (int(full * share / 2), int(full * share)):
            with get_context("fork").Pool(1) as pool:
                all_s, one_ms, highest_mb, flows = pool.apply(build, (what, count))
            at = f"{count:,} {what}; {flows:,} flows"
            record.add("host: view and flows", [all_s], at=at, unit="s CPU")
            record.add("host: one more", [one_ms], at=at, unit="ms CPU")
            record.add("host: memory", [highest_mb], at=at, unit="MB")


# -- an agent and its switch


def projects(record: Record, share: float) -> None:
    """Many projects on one host with a real agent, Open vSwitch and etcd."""
    with Lab.up(f"b{os.getpid()}-size", hosts=1, store="etcd") as lab:
        here = lab.host("h1")
        here.start_agent()
        lab.wait_ready("h1")
        count = int(THINGS["projects"][0] * share)

        async def networks(intent: Intent) -> None:
            for number in range(count):
                await intent.networks.create(f"n{number}", subnets=["10.0.0.0/16"])
                for group, _ in group_pairs(number):
                    await intent.groups.create(group)
                for group, other in group_pairs(number):
                    await intent.rules.add(
                        group, Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80), remote_group=other
                    )

        async def ports(intent: Intent, numbers: Sequence[int]) -> None:
            specs = [
                PortSpec(network=f"n{number}", host="h1", groups=(group,))
                for number in numbers
                for group, _ in group_pairs(number)
            ]
            made = await intent.ports.create_many(specs)
            for first in range(0, len(made), PLUGGED_AT_ONCE):
                ids = [port.id for port in made[first : first + PLUGGED_AT_ONCE]]
                plan.plug_anchors(here, ids, first=2 * numbers[0] + first)
            await intent.ports.wait_all_up(made, timeout_s=600)

        async def one_by_one(intent: Intent) -> None:
            for _ in range(100):
                await intent.ports.create(PortSpec(network="n0", host="h1"))

        lab.frontend.run(networks, timeout_s=600)
        for numbers in (range(count // 2), range(count // 2, count)):
            wait_calm([lab])
            before = {name: cpu_s_of(pid) for name, pid in pids(lab).items()}
            lab.frontend.run(lambda intent, numbers=numbers: ports(intent, numbers), timeout_s=610)
            wait_calm([lab])
            at = f"{2 * len(numbers):,} ports more, {2 * numbers.stop:,} there, in {numbers.stop:,} projects"
            for name in ("h1/agent", "h1/ovs-vswitchd"):
                pid = pids(lab)[name]
                record.add("switch: ports up", [cpu_s_of(pid) - before[name]], who=name, at=at, unit="s CPU")
                record.add("switch: memory", [memory_mb(pid)], who=name, at=at, unit="MB")
        agent = pids(lab)["h1/agent"]
        began = cpu_s_of(agent)
        lab.frontend.run(one_by_one)
        wait_calm([lab])
        used_ms = 1000 * (cpu_s_of(agent) - began) / 100
        record.add(
            "switch: hear of a port", [used_ms], who="h1/agent", at=f"{count:,} projects", unit="ms CPU"
        )
        here.kill_agent()
        here.start_agent()
        lab.wait_ready("h1", timeout_s=300)
        wait_calm([lab])
        restart_s = cpu_s_of(pids(lab)["h1/agent"])
        record.add("switch: restart", [restart_s], who="h1/agent", at=f"{count:,} projects", unit="s CPU")


Make = Callable[[Intent, range], Awaitable[None]]


async def far_ports(intent: Intent, numbers: range) -> None:
    """Create ports of hosts that exist in the store alone, and the records that their agents would write."""
    specs = [PortSpec(name=f"p{number}", network="n", host=f"stub{number % HOSTS}") for number in numbers]
    by_host: dict[str, list[Endpoint]] = {}
    for port in await intent.ports.create_many(specs):
        assert port.host is not None
        by_host.setdefault(port.host, []).append(endpoint_of(port, port.host, ()))
    await asyncio.gather(*(WatchReach(intent.store, host).announce(*of) for host, of in by_host.items()))


async def rules(intent: Intent, numbers: range) -> None:
    for number in numbers:
        ports = (number + 1, number + 1)
        await intent.rules.add("g", Direction.INGRESS, protocol=Protocol.TCP, ports=ports, remote_group="g")


async def published_ports(intent: Intent, numbers: range) -> None:
    wanted = [PortNumber(number + 1, 80) for number in numbers]
    await intent.published.publish_all(wanted, network="outside", port="own", host="h1")


MADE: dict[str, tuple[int, Make]] = {
    "ports elsewhere in one network": (20_000, far_ports),
    "rules in one group": (5_000, rules),
    "published ports": (10_000, published_ports),
}


async def surroundings(intent: Intent) -> None:
    """Create a network with egress, a security group, and other hosts."""
    await intent.networks.create("outside", physical=PHYSICAL)
    await intent.subnets.create("outside", SUBNET_V4, pool=("203.0.113.20", "203.0.113.99"))
    await intent.networks.create("n", subnets=["10.0.0.0/8"])
    await intent.routers.create("r")
    (subnet,) = await intent.subnets.list("n")
    await intent.interfaces.add("r", subnet.id)
    await intent.gateways.set("r", "outside")
    await intent.groups.create("g")
    lease = await intent.store.grant(LEASE_S)
    stubs = [LiveHost(name=f"stub{number}", vtep=plan.stub_address(number)) for number in range(HOSTS)]
    await intent.store.commit([], [Put(keys.host(each.name), codec.encode(each), lease) for each in stubs])


def made(record: Record, share: float) -> None:
    """What frontends make, until the switch of a host that all of it concerns has its flows."""
    with Lab.up(f"b{os.getpid()}-made", hosts=1, store="etcd", outside=True) as lab:
        here = lab.host("h1")
        here.start_agent()
        lab.wait_ready("h1")
        lab.frontend.run(surroundings)
        lab.endpoint("own", network="n", host="h1", groups=("g",))

        def used_s(make: Make, numbers: range) -> dict[str, float]:
            """CPU seconds of the agent and of its switch."""
            wait_calm([lab])
            before = {name: cpu_s_of(pids(lab)[name]) for name in ("h1/agent", "h1/ovs-vswitchd")}
            lab.frontend.run(lambda intent: make(intent, numbers), timeout_s=900)
            wait_until(lambda: not here.ask("status")["pending"], "the switch has all", timeout_s=300)
            wait_calm([lab])
            return {name: cpu_s_of(pids(lab)[name]) - began for name, began in before.items()}

        for what, (full, make) in MADE.items():
            half = int(full * share / 2)
            halves = [used_s(make, range(half)), used_s(make, range(half, 2 * half))]
            more = [used_s(make, range(number, number + 1)) for number in range(2 * half, 2 * half + 3)]
            at = f"{2 * half:,} {what}; {here.ask('status')['flows']:,} flows in all"
            for name in halves[0]:
                first_s, second_s = (each[name] for each in halves)
                record.add("switch: made", [first_s + second_s], who=name, at=at, unit="s CPU")
                growth = (first_s + second_s) / first_s
                record.add("switch: growth", [growth], who=name, at=at, unit="×")
                one_ms = 1000 * min(each[name] for each in more)
                record.add("switch: one more", [one_ms], who=name, at=at, unit="ms CPU")
                record.add("switch: memory", [memory_mb(pids(lab)[name])], who=name, at=at, unit="MB")


# -- the store


def store(record: Record, url: str, share: float) -> None:
    crowd, spread, networks = (int(each * share) for each in (20_000, 80_000, 1_000))

    async def ports(count: int, first: int, names: Sequence[str]) -> None:
        opened = open_store(url)
        try:
            specs = [
                PortSpec(
                    network=names[number % len(names)],
                    name=f"p{number}",
                    host=f"h{number // len(names) % HOSTS}",
                )
                for number in range(first, first + count)
            ]
            await Intent(opened).ports.create_many(specs)
        finally:
            await opened.close()

    async def places() -> None:
        opened = open_store(url)
        try:
            intent = Intent(opened)
            for number in range(HOSTS):
                await intent.hosts.create(f"h{number}")
            for name in ("crowd", *(f"n{number}" for number in range(networks))):
                await intent.networks.create(name, subnets=["10.0.0.0/16"])
        finally:
            await opened.close()

    asyncio.run(places())
    for name, count, first, of in (
        ("one network", crowd, 0, ["crowd"]),
        (f"{networks:,} networks", spread, crowd, [f"n{number}" for number in range(networks)]),
    ):
        for half in (0, 1):
            took_s = cpu_s(
                lambda count=count // 2, at=first + half * count // 2, of=of: asyncio.run(
                    ports(count, at, of)
                )
            )
            at = f"{name}, {half * count // 2:,} ports there"
            record.add("store: create a port", [1000 * took_s / (count // 2)], at=at, unit="ms CPU")
    at = f"{crowd + spread:,} ports"
    for words in (
        "port create one --network crowd",
        "port show p1",
        "port list --network crowd",
        "port list",
        "status",
        "audit",
        "network delete crowd --force",
    ):
        used_s, highest_mb = command(url, words)
        record.add(f"plait {words}", [used_s], at=at, unit="s CPU")
        # A process counts what its parent had when it began, so only more than that is its own.
        if highest_mb > 1 + resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024:
            record.add(f"plait {words}", [highest_mb], at=at, unit="MB")


def command(url: str, words: str) -> tuple[float, float]:
    """CPU seconds and MB at the highest of one command."""
    process = subprocess.Popen(
        [sys.executable, "-m", "plait.cli.main", "--store", url, *words.split()],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    _, status, used = os.wait4(process.pid, 0)
    if (code := os.waitstatus_to_exitcode(status)) and words != "status":  # No host has an agent.
        raise SystemExit(f"'plait {words}' ended with {code}")
    return used.ru_utime + used.ru_stime, used.ru_maxrss / 1024


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--share", type=float, default=1.0, help="Of the full sizes.")
    parser.add_argument("--store", help="An empty store, instead of SQLite in a folder that goes afterwards.")
    labs = {"projects": projects, "made": made}
    parser.add_argument("--lab", choices=labs, help="Measure this with a real switch instead, as root.")
    options = parser.parse_args()
    record = Record("size", part=options.lab or "")
    if options.lab:
        labs[options.lab](record, options.share)
        return
    host(record, options.share)
    with tempfile.TemporaryDirectory() as folder:
        store(record, options.store or f"sqlite://{folder}/plait.db", options.share)


if __name__ == "__main__":
    main()
