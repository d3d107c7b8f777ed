"""What a failover of each database loses, and how much of the store a new client reads.

    bench/run store-cluster [--ports 10000] [--engine etcd --engine redis]

Each database is a cluster of three servers (PostgreSQL: two) that holds the given number of ports.

new client   bytes that it receives, and its CPU time, until it has read one key
lost         acknowledged commits that the store lacks after servers were killed under four writers: the first
             of Redis, Valkey and PostgreSQL, and else each in turn
pause        the longest time without an acknowledged commit. Sentinel waits 3 s for a master; PostgreSQL's
             standby is promoted at once
"""

import argparse
import asyncio
import itertools
import os
import sys
import time
from collections.abc import AsyncIterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.daemons.databases import Deployment

from frame.meters import tcp_received_bytes
from frame.record import Record
from plait.intent import Intent, PortSpec
from plait.lab.errors import LabError
from plait.lab.recipes import RECIPES, promote
from plait.store import keys
from plait.store.api import Put, Store, StoreError
from plait.store.open import open_store

PREFIX = "bench/"
WRITERS = 4
COMMITS_BETWEEN_FAULTS = 500
BOUND_S = 180


class Writers:
    """Writes one new key after the other; `acknowledged` has the time of each answer."""

    def __init__(self, url: str) -> None:
        self.acknowledged: dict[str, float] = {}
        self._url = url
        self._numbers = itertools.count()

    async def run(self) -> None:
        async with opened(self._url) as store:
            await asyncio.gather(*(self._write(store) for _ in range(WRITERS)))

    async def progress(self) -> None:
        goal = len(self.acknowledged) + COMMITS_BETWEEN_FAULTS
        while len(self.acknowledged) < goal:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async def _write(self, store: Store) -> None:
        for number in self._numbers:
            try:
                await store.commit([], [Put(f"{PREFIX}{number}", b"")])
                self.acknowledged[f"{PREFIX}{number}"] = time.monotonic()
            except StoreError:
                await asyncio.sleep(0.01)


@asynccontextmanager
async def opened(url: str) -> AsyncIterator[Store]:
    store = open_store(url)
    try:
        yield store
    finally:
        await store.close()


async def fill(url: str, ports: int) -> None:
    async with opened(url) as store:
        intent = Intent(store)
        await intent.networks.create("n", subnets=["10.0.0.0/8"])
        await intent.ports.create_many([PortSpec(network="n", name=f"p{number}") for number in range(ports)])


async def first_read(record: Record, database: Deployment, at: str) -> None:
    async with opened(database.url) as store:
        began_s = time.process_time()
        await store.get([keys.host("none")])
        took_ms = 1000 * (time.process_time() - began_s)
        received_kb = tcp_received_bytes(None, os.getpid()) / 1000
    record.add("new client, received", [received_kb], who=database.kind, at=at, unit="KB")
    record.add("new client, CPU", [took_ms], who=database.kind, at=at)


async def fail_over(database: Deployment, writers: Writers, thread: Executor) -> None:
    """Kill servers; `thread` starts them again, because a server ends with the thread that started it."""
    in_thread = partial(asyncio.get_running_loop().run_in_executor, thread)
    has_master = database.kind in ("redis", "valkey", "postgresql")
    for server in database.servers[: 1 if has_master else None]:
        await writers.progress()
        await in_thread(server.kill)
        if database.kind == "postgresql":
            await in_thread(promote, database.servers[1].member)
        await writers.progress()
        if not has_master:
            await in_thread(server.start)


async def measure(record: Record, database: Deployment, ports: int, thread: Executor) -> None:
    at = f"{ports:,} ports"
    writers = Writers(database.url)
    async with asyncio.timeout(BOUND_S):
        await fill(database.url, ports)
        await first_read(record, database, at)
        async with asyncio.TaskGroup() as tasks:
            writing = tasks.create_task(writers.run())
            await fail_over(database, writers, thread)
            writing.cancel()
        async with opened(database.url) as store:
            lost = writers.acknowledged.keys() - (await store.snapshot(PREFIX)).items.keys()
    pause_s = max(later - earlier for earlier, later in itertools.pairwise(writers.acknowledged.values()))
    at = f"{len(writers.acknowledged):,} commits"
    record.add("failover, lost", [len(lost)], who=database.kind, at=at, unit="")
    record.add("failover, pause", [pause_s], who=database.kind, at=at, unit="s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ports", type=int, default=10_000)
    parser.add_argument("--engine", action="append", choices=RECIPES)
    arguments = parser.parse_args()
    record = Record("store-cluster")
    for engine in arguments.engine or RECIPES:
        try:
            with (
                ThreadPoolExecutor(1) as thread,
                TemporaryDirectory() as folder,
                Deployment(engine, Path(folder), size=2 if engine == "postgresql" else 3) as database,
            ):
                asyncio.run(measure(record, database, arguments.ports, thread))
        except (LabError, StoreError, TimeoutError) as error:
            print(f"{engine} is not measured: {error!r}", file=sys.stderr)


if __name__ == "__main__":
    main()
