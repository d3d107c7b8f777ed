"""A process of simulated agents for `scale.py`, which sends it commands and reads its reports, a line each.

An agent has its own connection to etcd, and the real feeds, compiler, reports and probes. In the place of its
switch, every flow is confirmed at once, and every host that is not lost answers echoes.

Hundreds of agents share a core, so a busy one stalls for longer than a real one. Therefore leases and
requests last `PATIENCE_S`, although leases are renewed as often as by default.
"""

import asyncio
import gc
import os
import sys
import time
from collections.abc import Callable, Collection
from functools import partial
from itertools import count

from plait import __version__
from plait.agent import log
from plait.agent.driver import ABILITIES
from plait.agent.engine import Engine
from plait.agent.feeds.intent import IntentFeed
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.agent.health.echoes import ROUND_S, Echoes
from plait.agent.health.hosts import HostProbes
from plait.agent.health.unattended import UnattendedHosts
from plait.agent.options.cluster import ClusterOptions
from plait.agent.part import Parts, Task
from plait.agent.report.hosts import HostFailures, HostRecord
from plait.agent.report.ports import Reporting
from plait.agent.report.presence import Presence
from plait.agent.switch.access import SwitchLink
from plait.model.cluster.reachability import PROBES_HOSTS
from plait.model.entities import Endpoint, LiveHost, Port, Transport
from plait.model.underlay.tunnels import DEFAULT_PORTS
from plait.model.view.records import Attachment, Change, Key, Tunnels
from plait.reach.api import Interest
from plait.reach.hosts import SharedHosts, living_hosts
from plait.reach.watch import WatchReach
from plait.store.etcd.driver import EtcdStore

PATIENCE_S = 3600
POLL_S = 0.25


def host_name(number: int) -> str:
    return f"h{number}"


def report(*words: object) -> None:
    print(*words, flush=True)


class AnsweredEchoes(Echoes):
    """Echoes that all hosts answer, except the `lost` ones."""

    lost: frozenset[str] = frozenset()

    async def round(self, hosts: Collection[LiveHost]) -> set[str]:
        await asyncio.sleep(ROUND_S)
        return {each.name for each in hosts} - self.lost


class SimulatedAgent:
    """The parts of `Driver` that need no switch. While `is_timed`, it reports when an endpoint has flows."""

    def __init__(self, endpoint: str, number: int) -> None:
        host, address = host_name(number), f"172.16.{number // 250}.{number % 250 + 1}"
        etcd = EtcdStore([endpoint], timeout_s=PATIENCE_S, patience_s=PATIENCE_S)
        store, interest = KnownStore(etcd, host, boot="", needed_keys=list), Interest()
        self.engine = engine = Engine(host)
        self.is_timed = False
        self.presence = Presence(
            store, host, address=address, ttl_s=PATIENCE_S, stopped_ttl_s=0, faults=engine.faults
        )
        self.presence._lease.interval_s = ClusterOptions.lease_ttl_s / 4
        self.echoes = AnsweredEchoes(engine.view, SwitchLink())
        silence_s = ClusterOptions.host_silence_s
        self.probes = HostProbes(
            self.echoes, silence_s=silence_s, reaches=lambda host: True, testify=self.presence.testify
        )
        living = SharedHosts(partial(living_hosts, store, on_losses=self.probes.note_losses))
        self.unattended = UnattendedHosts(
            store,
            self.echoes,
            silence_s=silence_s,
            ttl_s=ClusterOptions.unattended_ttl_s,
            is_candidate=lambda host: host.name not in self.probes._losses.records,
            publish=living.publish,
        )
        living.on_event = self.unattended.take
        plane = WatchReach(store, host, living=living)
        intent = IntentFeed(store, engine, interest, lambda state: None, living=living)
        self.reporting = Reporting(engine, store, plane, lambda port: None, intent.is_group_complete)
        self.reporting.allow_writes(True)
        record = HostRecord(engine, self.presence.appear)
        self.parts = Parts(Task(engine.run), Task(living.run), Task(self._plug), Task(self._confirm))
        self.parts.add(self.probes, self.unattended, intent, ReachFeed(plane, engine, interest))
        self.parts.add(HostFailures(engine, store), self.reporting, record, self.presence)
        self._ports_changed = engine.wakes_on("port")
        engine.on_dirty(self._on_dirty)
        engine.gate.on_ready(engine.open_gate)
        engine.change([Change(Tunnels, "", Tunnels(((Transport.VXLAN, 65001),)))])
        record.arrive(DEFAULT_PORTS)
        abilities = (*ABILITIES, PROBES_HOSTS)
        record.appear(LiveHost(name=host, vtep=address, version=__version__, abilities=abilities))

    def has(self, hosts: int, ports: int, far_ports: int) -> bool:
        """Whether its flows are those of so many hosts and ports, and the store has its own ports as up."""
        view = self.engine.view
        far = sum(each.host != view.host for each in view.all(Endpoint))
        counts = view.count(LiveHost), self.reporting.statuses.counts()["up"], far
        return self.engine.is_in_step and counts == (hosts, ports, far_ports)

    def has_forgotten(self, hosts: frozenset[str]) -> bool:
        """Whether it has read that the leases of these hosts have ended, and no record names them."""
        records = self.probes._losses.records
        is_named = any(each.misses for each in records.values())
        return hosts.isdisjoint(records) and not is_named and not self.unattended._kept

    def _on_dirty(self, dirty: set[Key]) -> None:
        if Key("host", self.engine.view.host) in dirty:
            self.presence.check_again()
        for key in dirty if self.is_timed else ():
            if key.kind == "station" and self.engine.compiler.made_by(key):
                report("flows", self.engine.view.host, key.id, time.monotonic())

    async def _plug(self) -> None:
        view, ofports = self.engine.view, count(1)
        while await self._ports_changed.wait():
            self._ports_changed.clear()
            if new := [id for id in view.ids(Port) if view.get(Attachment, id) is None]:
                self.engine.change([Change(Attachment, id, Attachment(id, next(ofports))) for id in new])

    async def _confirm(self) -> None:
        await self.engine.gate.opened()
        self.engine.switch.dumped([], [], [])
        while await self.engine.work.wait():
            self.engine.work.clear()
            while self.engine.switch.take(10_000):
                self.engine.switch.committed()
            for part in self.parts:
                part.confirmed()


async def until_all(agents: list[SimulatedAgent], holds: Callable[[SimulatedAgent], bool]) -> None:
    for agent in agents:
        while not holds(agent):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)


async def serve(endpoint: str, numbers: range) -> None:
    """Carry out each command, and report "done"."""
    agents = [SimulatedAgent(endpoint, number) for number in numbers]
    commands, lost = asyncio.StreamReader(), frozenset[str]()
    await asyncio.get_running_loop().connect_read_pipe(
        partial(asyncio.StreamReaderProtocol, commands), sys.stdin
    )
    async with asyncio.TaskGroup() as tasks:
        async for line in commands:
            match line.decode().split():
                case ["start"]:
                    for part in (part for agent in agents for part in agent.parts.as_added):
                        tasks.create_task(part.run())
                case ["wait", hosts, ports, far_ports]:
                    counts = {"hosts": int(hosts), "ports": int(ports), "far_ports": int(far_ports)}
                    await until_all(agents, partial(SimulatedAgent.has, **counts))
                    gc.freeze()
                case ["time", is_on]:
                    for agent in agents:
                        agent.is_timed = is_on == "on"
                case ["lose", *names]:
                    AnsweredEchoes.lost = lost = frozenset(names)
                case ["forget"]:
                    await until_all(agents, partial(SimulatedAgent.has_forgotten, hosts=lost))
                case ["leases"]:
                    report(*(agent.presence._lease.id for agent in agents))
            report("done")
        raise EOFError("the benchmark has ended")


if __name__ == "__main__":
    log.configure(level="error", format="json")
    os.nice(10)  # etcd would have a machine of its own.
    # A full collection would stop all agents of the process at once.
    gc.set_threshold(20_000, 10, 10**9)
    asyncio.run(serve(sys.argv[1], range(*map(int, sys.argv[2:]))))
