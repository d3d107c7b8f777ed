"""What many agents with 50 ports each cost a real etcd, and how soon a commit becomes flows.

    bench/run scale [--hosts 1000] [--samples 300]

The agents are simulated (`frame/simulated_agents.py`). Each network has 5 ports on each of 10 hosts, and each
host is in 10 networks. etcd is one server. All of them share this machine, so all durations are upper
bounds from busy cores; counts, bytes and, within a half, CPU times carry over to real hosts.

all start      the store has the ports; until each host knows all hosts, and has announced and compiled all
at rest        agents renew their leases and probe each other
commit to flow from before a frontend creates a port, until its own host, or the last of 9 others, has flows
a tenth lost   until the others have withdrawn their endpoints; then until their leases have ended, 8 s after
               the loss, and the reports about them are gone
"""

import argparse
import asyncio
import re
import signal
import sys
import time
import urllib.request
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.daemons.etcd import EtcdServer

from frame.meters import cpu_s, memory_mb
from frame.record import Record
from frame.simulated_agents import host_name
from plait.agent.options.cluster import ClusterOptions
from plait.intent import Intent, PortSpec
from plait.lab.errors import LabError
from plait.store.api import LeaseId
from plait.store.etcd.driver import EtcdStore

PROCESSES = 10
"""Also the hosts of a network, one in each process, and the networks of a host. The last process is lost."""
PORTS_OF_A_PLACE = 5
PORTS_OF_A_HOST = PORTS_OF_A_PLACE * PROCESSES
REST_S = 10.0
PAUSE_S = 0.03
EXPIRY_S = 0.5
"""How often etcd revokes the leases that have expired (`lessor.runLoop`)."""
BOUND_S = 3600

METRICS = {
    ("etcd sends", "MB"): (r"etcd_network_client_grpc_sent_bytes_total", 2**-20),
    ("reads and commits", ""): (r'grpc_server_started_total\{grpc_method="Txn".*\}', 1),
    ("watches' records", ""): (r"etcd_debugging_mvcc_events_total", 1),
}


class Cluster:
    """etcd, a frontend, and the processes of the agents."""

    def __init__(self, record: Record, etcd: EtcdServer, workers: list[Process], hosts: int) -> None:
        self.intent = Intent(EtcdStore([etcd.endpoint], timeout_s=BOUND_S))
        self._record = record
        self._etcd = etcd
        self._workers = workers
        self._hosts = hosts

    async def fill(self) -> None:
        for number in range(self._hosts):
            await self.intent.hosts.create(host_name(number))
            await self.intent.networks.create(f"n{number}", subnets=["10.0.0.0/16"])
        places = [(network, nth) for network in range(self._hosts) for nth in range(PROCESSES)]
        await self.intent.ports.create_many([self._port(*each) for each in places] * PORTS_OF_A_PLACE)
        await self._command("time", "off")

    async def start(self) -> None:
        async with self._metered("all start"):
            await self._command("start")
            await self._command("wait", self._hosts, PORTS_OF_A_HOST, (PROCESSES - 1) * PORTS_OF_A_HOST)
        self._add(
            "all start: etcd's database", self._metric("etcd_mvcc_db_total_size_in_bytes") / 2**20, "MB"
        )

    async def rest(self) -> None:
        async with self._metered("at rest"):
            await asyncio.sleep(REST_S)
        self._add("at rest: etcd's memory", memory_mb(self._etcd.pids[0]), "MB")

    async def commit_to_flow(self, samples: int) -> None:
        await self._command("time", "on")
        own_ms, last_ms, ports = [], [], []
        async with self._metered(f"{samples} new ports"):
            for sample in range(samples):
                began = time.monotonic()
                port = await self.intent.ports.create(
                    self._port(sample * 7 % self._hosts, sample % PROCESSES)
                )
                reports = [(await self._line(worker)).split() for worker in self._workers]
                assert {id for _, _, id, _ in reports} == {port.id}
                took_ms = {host: 1000 * (float(at) - began) for _, host, _, at in reports}
                own_ms.append(took_ms[str(port.host)])
                last_ms.append(max(took_ms.values()))
                ports.append(port)
                await asyncio.sleep(PAUSE_S)
        await self._command("time", "off")
        for where, values in (("its host", own_ms), ("the last host", last_ms)):
            self._record.add(f"commit to flow, on {where}", values, at=f"{self._hosts:,} hosts")
        for port in ports:
            await self.intent.ports.delete(port.id)
        await self._command("wait", self._hosts, PORTS_OF_A_HOST, (PROCESSES - 1) * PORTS_OF_A_HOST)

    async def lose_a_tenth(self) -> None:
        *self._workers, lost = self._workers
        assert lost.stdin is not None
        lost.stdin.write(b"leases\n")
        leases = [LeaseId(int(each)) for each in (await self._line(lost)).split()]
        lost.send_signal(signal.SIGSTOP)
        # A lost host has 5 ports in each network, and a host that remains is in 10 networks.
        remaining = self._hosts - len(leases), PORTS_OF_A_HOST, (PROCESSES - 2) * PORTS_OF_A_HOST
        async with self._metered("a tenth lost"), asyncio.TaskGroup() as tasks:
            began = time.monotonic()
            tasks.create_task(self._expire(leases))
            await self._command("lose", *map(host_name, range(PROCESSES - 1, self._hosts, PROCESSES)))
            await self._command("wait", *remaining)
            self._add("a tenth lost: until withdrawn", time.monotonic() - began, "s")
            await self._command("forget")

    async def _expire(self, leases: list[LeaseId]) -> None:
        """End the leases as etcd would: each was renewed at some time of the last quarter of its time."""
        ttl_s = ClusterOptions.lease_ttl_s
        await asyncio.sleep(ttl_s * 3 / 4)
        ticks = round(ttl_s / 4 / EXPIRY_S)
        for tick in range(ticks):
            await asyncio.sleep(EXPIRY_S)
            await asyncio.gather(*map(self.intent.store.revoke, leases[tick::ticks]))

    def _port(self, network: int, nth: int) -> PortSpec:
        return PortSpec(network=f"n{network}", host=host_name((network + nth) % self._hosts))

    async def _command(self, *words: object) -> None:
        for worker in self._workers:
            assert worker.stdin is not None
            worker.stdin.write(f"{' '.join(map(str, words))}\n".encode())
        for worker in self._workers:
            assert await self._line(worker) == "done"

    async def _line(self, worker: Process) -> str:
        assert worker.stdout is not None
        if not (line := await worker.stdout.readline()):
            raise LabError("simulated agents have ended")
        return line.decode().strip()

    @asynccontextmanager
    async def _metered(self, occasion: str) -> AsyncIterator[None]:
        before = self._used()
        yield
        for (meter, unit), now in self._used().items():
            self._add(f"{occasion}: {meter}", now - before[meter, unit], unit)

    def _used(self) -> dict[tuple[str, str], float]:
        agents = len(self._workers) * self._hosts / PROCESSES
        return {
            ("duration", "s"): time.monotonic(),
            ("etcd's CPU", "s"): cpu_s(self._etcd.pids[0]),
            ("an agent's CPU", "ms"): 1000 * sum(cpu_s(each.pid) for each in self._workers) / agents,
            **{meter: self._metric(name) * factor for meter, (name, factor) in METRICS.items()},
        }

    def _metric(self, pattern: str) -> float:
        with urllib.request.urlopen(f"http://{self._etcd.endpoint}/metrics") as answer:
            return float(re.findall(rf"^{pattern} (\S+)$", answer.read().decode(), re.MULTILINE)[0])

    def _add(self, what: str, value: float, unit: str) -> None:
        self._record.add(what, [value], at=f"{self._hosts:,} hosts", unit=unit)


async def measure(record: Record, etcd: EtcdServer, hosts: int, samples: int) -> None:
    command = (sys.executable, "-m", "frame.simulated_agents", etcd.endpoint)
    workers = [
        await asyncio.create_subprocess_exec(
            *command, *map(str, (first, hosts, PROCESSES)), stdin=PIPE, stdout=PIPE, cwd=Path(__file__).parent
        )
        for first in range(PROCESSES)
    ]
    cluster = Cluster(record, etcd, workers, hosts)
    try:
        async with asyncio.timeout(BOUND_S):
            await cluster.fill()
            await cluster.start()
            await cluster.rest()
            await cluster.commit_to_flow(samples)
            await cluster.lose_a_tenth()
    finally:
        for worker in workers:
            if worker.returncode is None:
                worker.kill()
            await worker.wait()
        await cluster.intent.store.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--hosts", type=int, action="append", help="A multiple of 10 [default: 1000]")
    parser.add_argument("--samples", type=int, default=300)
    options = parser.parse_args()
    sizes = options.hosts or [1000]
    if wrong := [each for each in sizes if each < 2 * PROCESSES or each % PROCESSES]:
        parser.error(f"--hosts {wrong[0]} can't be split into tenths: choose a multiple of 10, from 20 on")
    record = Record("scale")
    for hosts in sizes:
        with TemporaryDirectory() as folder:
            etcd = EtcdServer(Path(folder) / "etcd")
            etcd.start()
            try:
                asyncio.run(measure(record, etcd, hosts, options.samples))
            finally:
                etcd.kill()


if __name__ == "__main__":
    main()
