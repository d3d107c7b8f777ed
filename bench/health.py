"""How long a backend that has died is still given connections, and what checking many of them costs.

    bench/run health [--backends 1,200] [--interval-ms 1000] [--runs 20]

Containers on h2 listen for ten services each, and are their only backends; a client on h1 could ask them. The
listening sockets are closed one after the other, at any moment between two checks; the clock stops when the
switch of h1 reports that no flow forwards to the backend any more. It opens again, and is reported healthy,
before the next. The agent's CPU is that of h2, while nothing dies.
"""

import argparse
import asyncio
import os
import random
import socket
import time
from collections.abc import Sequence

from frame import plan
from frame.meters import cpu_s, pids
from frame.plait import Plait, plait
from frame.record import Record
from plait.flows.pipeline import Table
from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint as Container
from plait.lab.waiting import wait_until
from plait.model.security.policy import Protocol
from plait.model.services import Check, HealthCheck, ServicePort
from plait.net.ovs.openflow import OpenFlowConnection
from plait.wire.openflow.monitor import ForeignFlowChange

FIRST_PORT = 9000
PER_CONTAINER = 10
IDLE_S = 5.0


def listen(container: Container, port: int) -> socket.socket:
    return netns.inside(container.namespace, lambda: socket.create_server((container.v4, port), backlog=64))


class Farm:
    """Services with one backend each, as many as were asked for so far."""

    def __init__(self, contender: Plait, interval_ms: int) -> None:
        self.lab = contender.lab
        self._check = HealthCheck(Check.TCP, interval_ms=interval_ms, timeout_ms=min(interval_ms, 1000))
        self._network = self.lab.frontend.run(lambda intent: intent.networks.get(plan.TESTED)).id
        self._servers: list[Container] = []
        self._listening: list[socket.socket] = []
        self._container("client", "h1")

    def grow(self, count: int) -> None:
        for number in range(len(self._listening), count):
            if number % PER_CONTAINER == 0:
                self._servers.append(self._container(f"server{number}", "h2"))
            self._listening.append(self._listen(number))
            spec = ServiceSpec(
                name=f"s{number}",
                network=self._network,
                ports=(ServicePort(Protocol.TCP, 80, FIRST_PORT + number),),
                health=self._check,
            )
            server = self._servers[-1].name
            self.lab.frontend.run(lambda intent, of=spec: intent.services.create(of))
            self.lab.frontend.run(lambda intent, of=spec.name, by=server: intent.backends.add(of, by))
        for number in range(count):
            self.wait_alive(number)

    def _container(self, name: str, host: str) -> Container:
        return self.lab.endpoint(name, network=self._network, host=host)

    def _listen(self, number: int) -> socket.socket:
        return listen(self._servers[number // PER_CONTAINER], FIRST_PORT + number)

    def wait_alive(self, number: int) -> None:
        wait_until(lambda: self._is_alive(number), f"the backend of s{number} is alive", timeout_s=60)

    def _is_alive(self, number: int) -> bool:
        (backend,) = self.lab.frontend.run(lambda intent: intent.services.state(f"s{number}")).backends
        return not backend.reason and backend.checked_by is not None

    def dies_ms(self, number: int, *, after_s: float) -> float:
        """Return the time until no flow forwards to one service's dead backend; then revive the backend."""
        took = self.lab.frontend.run(lambda intent: self._watch(intent, number, after_s), timeout_s=60)
        self._listening[number] = self._listen(number)
        self.wait_alive(number)
        return took

    async def _watch(self, intent: Intent, number: int, after_s: float) -> float:
        switch = await OpenFlowConnection.connect(f"unix:{self.lab.host('h1').switch.rundir}/br-int.mgmt")
        try:
            await switch.monitor()
            await asyncio.sleep(after_s)
            self._listening[number].close()
            began = time.monotonic()
            async for event in switch.events():
                if isinstance(event, ForeignFlowChange) and _is_gone(event):
                    break
            return 1000 * (time.monotonic() - began)
        finally:
            await switch.close()


def _is_gone(event: ForeignFlowChange) -> bool:
    """Whether a slot no longer forwards to its backend."""
    return event.kind == "removed" and event.table == Table.SLOT


def measure(record: Record, contender: Plait, scales: Sequence[int], interval_ms: int, runs: int) -> None:
    farm = Farm(contender, interval_ms)
    rng = random.Random(1)
    for count in scales:
        farm.grow(count)
        at = f"{count:,} backends, every {interval_ms:,} ms"
        agent = pids(contender.lab)["h2/agent"]
        used, began = cpu_s(agent), time.monotonic()
        time.sleep(IDLE_S)
        share = 100 * (cpu_s(agent) - used) / (time.monotonic() - began)
        took = []
        for _ in range(runs):
            after_s = rng.uniform(0, interval_ms / 1000)
            took.append(farm.dies_ms(rng.randrange(count), after_s=after_s))
        record.add("backend dies, until it gets no connections", took, at=at)
        record.add("backend dies, at worst", [max(took)], at=at)
        record.add("agent's CPU", [share], at=at, unit="% of a core")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--backends", default="1,200", help="on one host, rising")
    parser.add_argument("--interval-ms", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=20)
    options = parser.parse_args()
    record = Record("health")
    scales = [int(scale) for scale in options.backends.split(",")]
    with plait(f"b{os.getpid()}-health", "sqlite") as contender:
        measure(record, contender, scales, options.interval_ms, options.runs)


if __name__ == "__main__":
    main()
