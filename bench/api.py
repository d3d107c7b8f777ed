"""The cost of creating a port by REST, beside that by `Intent`.

    bench/run api [--ports 200] [--rounds 5]

Both create ports one by one, in turns, each in its own network of one store. The CPU time of REST is that of
the whole server: HTTP on its unix socket, the audit log and the answer. That of etcd is left out on both
sides. The delay is what the caller waits for a port. A request that does nothing shows the part of HTTP. The
last rounds have a client of the topology, for which the server follows all changes.
"""

import argparse
import asyncio
import json
import socket
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from tests.support.daemons.api import ApiServer, api_server

from frame.meters import cpu_s
from frame.record import Record
from plait.intent import Intent, PortSpec
from plait.store.open import open_store
from store import etcd, sqlite

PREFIX = "10.0.0.0/16"
ENGINES = {"SQLite": lambda folder: sqlite(folder, "full"), "etcd": etcd}
NOTHING = "nothing"


class Cost(NamedTuple):
    """The cost of one port or request."""

    cpu_ms: float
    delay_ms: float


def post(connection: HTTPConnection, path: str, **fields: Any) -> None:
    request(connection, "POST", f"projects/default/{path}", json.dumps(fields))


def request(connection: HTTPConnection, method: str, path: str, body: str = "") -> None:
    connection.request(method, f"/api/v1/{path}", body, {"Content-Type": "application/json"})
    response = connection.getresponse()
    answer = response.read()
    assert response.status in (200, 201), answer


def connected(server: ApiServer) -> HTTPConnection:
    connection = HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(str(server.folder / "api.sock"))
    return connection


def of_server(server: ApiServer, names: list[str], send: Callable[[HTTPConnection, str], None]) -> Cost:
    """Return the cost of one request, of which there is one for each name."""
    connection, began_cpu_s, began = connected(server), cpu_s(server.process.pid), time.monotonic()
    for name in names:
        send(connection, name)
    took_s = cpu_s(server.process.pid) - began_cpu_s, time.monotonic() - began
    return Cost(*(each * 1000 / len(names) for each in took_s))


async def of_intent(intent: Intent, names: list[str]) -> Cost:
    began_cpu_s, began = time.process_time(), time.monotonic()
    for name in names:
        await intent.ports.create(PortSpec(name=name, network="web"))
    took_s = time.process_time() - began_cpu_s, time.monotonic() - began
    return Cost(*(each * 1000 / len(names) for each in took_s))


def create_port(connection: HTTPConnection, name: str) -> None:
    post(connection, "ports", name=name, network="web")


def do_nothing(connection: HTTPConnection, name: str) -> None:
    request(connection, "GET", "session")


async def measure(url: str, server: ApiServer, ports: int, rounds: int) -> dict[str, list[Cost]]:
    """Return the cost of a port in each round, by what has created it."""
    store = open_store(url)
    intent, took = Intent(store, project="library"), defaultdict[str, list[Cost]](list)
    await intent.networks.create("web", subnets=[PREFIX])
    post(connected(server), "networks", name="web", subnets=[PREFIX])
    for turn in range(rounds):
        names = [f"p-{turn}-{number}" for number in range(ports)]
        took["Intent"].append(await of_intent(intent, names))
        took["REST"].append(of_server(server, names, create_port))
        took[NOTHING].append(of_server(server, names, do_nothing))
    await store.close()
    request(connected(server), "GET", "topology")
    for turn in range(rounds):
        names = [f"q-{turn}-{number}" for number in range(ports)]
        took["REST, with the web UI open"].append(of_server(server, names, create_port))
    return took


async def compare(ports: int, rounds: int) -> None:
    record = Record("api")
    for engine, start in ENGINES.items():
        with TemporaryDirectory() as folder:
            async with start(Path(folder)) as url:
                with api_server(url, Path(folder)) as server:
                    took = await measure(url, server, ports, rounds)
        add = partial(record.add, at=f"{ports} ports a round, {engine}")
        idle = [each.cpu_ms for each in took.pop(NOTHING)]
        add("CPU for a request that does nothing", idle, who="REST", unit="ms")
        for index, what in enumerate(("CPU for a new port", "delay of a new port")):
            values = {who: [each[index] for each in costs] for who, costs in took.items()}
            for who, each in values.items():
                add(what, each, who=who, unit="ms")
            ratios = [rest / own for rest, own in zip(values["REST"], values["Intent"], strict=True)]
            add(f"{what}: REST / Intent", ratios, who="Plait", unit="")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ports", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    asyncio.run(compare(options.ports, options.rounds))


if __name__ == "__main__":
    main()
