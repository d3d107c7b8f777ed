"""How long `plait ps` takes, from the start of the command to its end.

    bench/run ps [--containers 10000] [--runs 5]

The store has the records that agents would write: 50 containers on each host, in Compose projects of ten
services with two replicas. One in ten has exited, and one in ten has a published port. No agent runs.
"""

import argparse
import asyncio
import hashlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from frame.record import Record
from plait.model.codec import encode
from plait.model.engines.container_records import ContainerRecord, PortRange
from plait.model.entities import Health, Host, LiveHost
from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.store import keys
from plait.store.api import Put
from plait.store.open import open_store
from plait.store.reads import portions
from store import etcd, sqlite

ON_HOST = 50
ENGINES = {"sqlite": lambda directory: sqlite(directory, "full"), "etcd": etcd}
COMMANDS = {"ps": (), "ps -o json": ("-o", "json"), "ps, filtered": ("--filter", "status=exited")}


def container(number: int, host: str) -> ContainerRecord:
    id, now = hashlib.sha256(b"%d" % number).hexdigest(), int(time.time())
    application, service = f"shop{number // 20}", f"service{number % 10}"
    return ContainerRecord(
        host=host,
        id=id,
        name=f"{application}-{service}-{number % 20 // 10 + 1}",
        state="exited" if number % 10 == 9 else "running",
        project="default",
        application=application,
        service=service,
        created_at=now - number,
        started_at=now - number,
        health="healthy",
        restart_policy="unless-stopped",
        image=f"registry.example.com/{application}/{service}:1.2.3",
        image_id=f"{number % 10:012}",
        configuration="abcd",
        exposed=(PortRange("tcp", 80),),
        ports=(id[:36],),
        networks=(f"{application}_default",),
        volumes=("/data", f"{application}_{service}"),
    )


def records(containers: int) -> Iterator[Put]:
    for number in range(containers):
        record = container(number, host := f"h{number // ON_HOST}")
        yield Put(keys.container(host, record.id), encode(record))
        if number % ON_HOST == 0:
            live = LiveHost(name=host, vtep="192.0.2.1")
            yield Put(keys.inventory(host), encode(Host(name=host)))
            yield Put(keys.host(host), encode(live))
            yield Put(keys.health(host), encode(Health(host=host)))
        if number % 10 == 0:
            published = Publication(
                id=f"p{number}",
                name=f"p{number}",
                network="uplink",
                protocol=Protocol.TCP,
                number=8000 + number % ON_HOST,
                target_port=80,
                host=host,
                port=record.ports[0],
                port_network="web",
            )
            yield Put(keys.publication(published.id), encode(published))


async def fill(url: str, containers: int) -> None:
    store = open_store(url)
    try:
        for portion in portions(list(records(containers))):
            await store.commit([], portion)
    finally:
        await store.close()


def list_s(url: str, options: tuple[str, ...], rows: int) -> float:
    command = [str(Path(sys.executable).with_name("plait")), "ps", "--store", url, *options]
    began = time.monotonic()
    done = subprocess.run(command, stdout=subprocess.PIPE, check=True)
    took_s = time.monotonic() - began
    assert done.stdout.count(b"registry.example.com") == rows
    return took_s


async def measure(containers: int, runs: int) -> None:
    record = Record("ps")
    for engine, start in ENGINES.items():
        with tempfile.TemporaryDirectory() as directory:
            async with start(Path(directory)) as url:
                await fill(url, containers)
                for what, options in COMMANDS.items():
                    rows = containers // 10 if "--filter" in options else containers
                    took_s = [list_s(url, options, rows) for _ in range(runs)]
                    record.add(what, took_s, who=engine, at=f"{containers:,} containers", unit="s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--containers", type=int, default=10_000)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    asyncio.run(measure(options.containers, options.runs))


if __name__ == "__main__":
    main()
