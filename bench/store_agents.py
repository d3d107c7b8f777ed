"""What a cluster costs each database, and how soon a commit becomes flows.

    bench/run store-agents [--agents 200] [--engine etcd --engine redis]

Each simulated agent has its own connection, lease, feeds and compiler, and no switch. Ten share a network.
Each database is one server that waits for its disk (NATS 2.9 can't); SQLite has none. One that is not
installed is skipped. All leases last 10 s, as by default.

commit to flow   from before a frontend creates a port until its host has compiled its flows
bystander        bytes that one of these commits sends to a host of other networks, beyond those at rest
server for one   CPU for one of these commits and the reads that follow, beyond that at rest
server at rest   CPU while agents only renew their leases: percent of one core
agent at rest    the same, of one agent
server memory    proportional set size of all its processes
"""

import argparse
import asyncio
import re
import sys
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.support.daemons.databases import Deployment

from frame.meters import cpu_s, tcp_received_bytes
from frame.record import Record
from plait.agent import log
from plait.agent.engine import Engine
from plait.agent.feeds.intent import IntentFeed
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.agent.report.presence import Presence
from plait.intent import Intent, PortSpec
from plait.lab.errors import LabError
from plait.lab.recipes import RECIPES
from plait.model.entities import LiveHost, Network, Port
from plait.model.view.records import Attachment, Change
from plait.reach.api import Interest
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import StoreError
from plait.store.open import open_store

ENGINES = (*RECIPES, "sqlite")
LEASE_TTL_S = 10
PROCESSES = 4
HOSTS_OF_A_NETWORK = 10
SAMPLES = 100
REST_S = 10.0
BOUND_S = 150


async def agent(url: str, number: int, tasks: asyncio.TaskGroup) -> None:
    """Start an agent, and return when it has found itself among the live hosts."""
    host, address = f"h{number}", f"172.16.{number // 250}.{number % 250 + 1}"
    store = KnownStore(open_store(url), host, boot="", needed_keys=list)
    engine, interest, changed = Engine(host), Interest(), asyncio.Event()
    presence = Presence(store, host, address=address, ttl_s=LEASE_TTL_S, stopped_ttl_s=LEASE_TTL_S)
    presence.appear(LiveHost(name=host, vtep=address))
    feed = IntentFeed(store, engine, interest, lambda state: None)
    reach = ReachFeed(WatchReach(store, host), engine, interest, has_last_view=False)
    engine.on_dirty(lambda dirty: changed.set())
    engine.open_gate()
    for part in (engine, presence, feed, reach):
        tasks.create_task(part.run())
    while not await is_alive(store, host):  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    tasks.create_task(plug(engine, changed))


async def is_alive(store: KnownStore, host: str) -> bool:
    try:
        return bool((await store.get([keys.host(host)])).items)
    except StoreError:
        return False


async def plug(engine: Engine, changed: asyncio.Event) -> None:
    """Attach each new port as the switch would, and print the time at which its flows are compiled."""
    while await changed.wait():
        changed.clear()
        ports = list(engine.view.all(Port))
        for port in ports:
            if engine.view.get(Network, port.network) and not engine.view.get(Attachment, port.id):
                before = len(engine.compiler.flows)
                engine.change([Change(Attachment, port.id, Attachment(port.id, len(ports)))])
                assert len(engine.compiler.flows) > before
                print(time.monotonic(), flush=True)


async def work(url: str, first: int, agents: int) -> None:
    log.configure(level="error", format="json")
    async with asyncio.TaskGroup() as tasks:
        for number in range(first, agents, PROCESSES):
            await agent(url, number, tasks)
        print(time.monotonic(), flush=True)


async def reported(worker: Process) -> float:
    assert worker.stdout is not None
    if not (line := await worker.stdout.readline()):
        raise LabError("simulated agents have ended")
    return float(line)


class Database(NamedTuple):
    """A running database; `pids` returns the processes of its server."""

    kind: str
    url: str
    pids: Callable[[], list[int]]


@contextmanager
def running(kind: str) -> Iterator[Database]:
    with TemporaryDirectory() as folder:
        if kind == "sqlite":
            yield Database(kind, f"sqlite://{folder}/plait.db", list)
        else:
            with Deployment(kind, Path(folder)) as deployment:
                yield Database(kind, deployment.url, lambda: deployment.servers[0].pids)


class Used(NamedTuple):
    """Readings of all meters, or the difference of two."""

    time_s: float
    server_s: float
    agents_s: float
    bystander_bytes: float

    def since(self, earlier: "Used") -> "Used":
        return Used(*(now - before for now, before in zip(self, earlier, strict=True)))

    def beyond(self, rest: "Used") -> "Used":
        """Return what is left without the use at rest for the same time."""
        return self.since(Used(*(each * self.time_s / rest.time_s for each in rest)))


def port_of(number: int) -> PortSpec:
    return PortSpec(network=f"n{number // HOSTS_OF_A_NETWORK}", host=f"h{number}")


async def first_ports(intent: Intent, workers: list[Process], agents: int) -> None:
    """Make each agent follow its network."""
    specs = [port_of(number) for number in range(agents)]
    for network in dict.fromkeys(spec.network for spec in specs):
        await intent.networks.create(network, subnets=["10.0.0.0/16"])
    await intent.ports.create_many(specs)
    for number in range(agents):
        await reported(workers[number % PROCESSES])


async def commit_to_flow_ms(intent: Intent, workers: list[Process], number: int) -> float:
    begun = time.monotonic()
    await intent.ports.create(port_of(number))
    return 1000 * (await reported(workers[number % PROCESSES]) - begun)


async def measure(record: Record, database: Database, agents: int) -> None:
    """The bystander is one more agent, without ports, in a process of its own."""
    command = (sys.executable, __file__, "--worker", database.url)
    shares = [*((first, agents) for first in range(PROCESSES)), (agents, agents + 1)]
    *workers, bystander = processes = [
        await asyncio.create_subprocess_exec(*command, *map(str, share), stdout=PIPE) for share in shares
    ]
    intent = Intent(open_store(database.url))

    def used() -> Used:
        server_s, agents_s = sum(map(cpu_s, database.pids())), sum(cpu_s(w.pid) for w in workers)
        return Used(time.monotonic(), server_s, agents_s, tcp_received_bytes(None, bystander.pid))

    try:
        async with asyncio.timeout(BOUND_S):
            await asyncio.gather(*map(reported, processes))
            started = (await intent.store.get([])).revision
            await first_ports(intent, workers, agents)
            began, took_ms = used(), []
            for sample in range(SAMPLES):
                took_ms.append(await commit_to_flow_ms(intent, workers, sample * 7 % agents))
                await asyncio.sleep(0.05)
        ended = used()
        await asyncio.sleep(REST_S)
        rest = used().since(ended)
        work = ended.since(began).beyond(rest)
        alive = (await intent.store.snapshot(keys.HOSTS)).items
        if len(alive) <= agents or any(item.revision > started for item in alive.values()):
            raise LabError("simulated agents have lost their leases")
        for what, values, unit in (
            ("commit to flow", took_ms, "ms"),
            ("bystander", [work.bystander_bytes / SAMPLES], "bytes"),
            ("server for one", [1000 * work.server_s / SAMPLES], "ms"),
            ("server at rest", [100 * rest.server_s / rest.time_s], "%"),
            ("agent at rest", [100 * rest.agents_s / rest.time_s / agents], "%"),
            ("server memory", [sum(map(pss_mb, database.pids()))], "MB"),
        ):
            if database.pids() or what in ("commit to flow", "agent at rest"):
                record.add(what, values, who=database.kind, at=f"{agents} agents", unit=unit)
    finally:
        await intent.store.close()
        for process in processes:
            if process.returncode is None:
                process.kill()
            await process.wait()


def pss_mb(pid: int) -> float:
    return sum(map(int, re.findall(r"\nPss: +(\d+)", Path(f"/proc/{pid}/smaps").read_text()))) / 1024


def main() -> None:
    if sys.argv[1:2] == ["--worker"]:
        asyncio.run(work(sys.argv[2], *map(int, sys.argv[3:])))
        return
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--agents", type=int, action="append", help="[default: 20 and 200]")
    parser.add_argument("--engine", action="append", choices=ENGINES)
    arguments = parser.parse_args()
    record = Record("store-agents")
    for agents in arguments.agents or (20, 200):
        for engine in arguments.engine or ENGINES:
            try:
                with running(engine) as database:
                    asyncio.run(measure(record, database, agents))
            except (LabError, StoreError, TimeoutError) as error:
                print(f"{engine} with {agents} agents is not measured: {error!r}", file=sys.stderr)


if __name__ == "__main__":
    main()
