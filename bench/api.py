"""The CPU time of creating a port by REST, beside that by `Intent`.

    bench/run api [--ports 200] [--rounds 5]

Claim: REST costs at most 1.5 times as much as `Intent`.

Both create ports one by one, in turns, each in its own SQLite store. The time of REST is that of the whole
server: HTTP on its unix socket, the audit log and the answer. A request that does nothing shows the part of
HTTP. The last rounds have a client of the topology, for which the server follows all changes.
"""

import argparse
import asyncio
import json
import socket
import time
from collections import defaultdict
from collections.abc import Callable
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

from tests.support.daemons.api import ApiServer, api_server

from frame.figures import at_most
from frame.meters import cpu_s
from frame.record import Record
from plait.intent import Intent, PortSpec
from plait.store.open import open_store

RATIO = 1.5
PREFIX = "10.0.0.0/16"
NOTHING = "nothing"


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


def server_ms(server: ApiServer, names: list[str], send: Callable[[HTTPConnection, str], None]) -> float:
    """Return the server's milliseconds for one request, of which there is one for each name."""
    connection, began = connected(server), cpu_s(server.process.pid)
    for name in names:
        send(connection, name)
    return (cpu_s(server.process.pid) - began) * 1000 / len(names)


def create_port(connection: HTTPConnection, name: str) -> None:
    post(connection, "ports", name=name, network="web")


def do_nothing(connection: HTTPConnection, name: str) -> None:
    request(connection, "GET", "session")


async def measure(server: ApiServer, ports: int, rounds: int) -> dict[str, list[float]]:
    """Return the milliseconds for a port in each round, by what has created it."""
    store = open_store(f"sqlite://{server.folder}/intent.db")
    intent, took = Intent(store), defaultdict[str, list[float]](list)
    await intent.networks.create("web", subnets=[PREFIX])
    post(connected(server), "networks", name="web", subnets=[PREFIX])
    for turn in range(rounds):
        names = [f"p-{turn}-{number}" for number in range(ports)]
        began = time.process_time()
        for name in names:
            await intent.ports.create(PortSpec(name=name, network="web"))
        took["Intent"].append((time.process_time() - began) * 1000 / ports)
        took["REST"].append(server_ms(server, names, create_port))
        took[NOTHING].append(server_ms(server, names, do_nothing))
    await store.close()
    request(connected(server), "GET", "topology")
    for turn in range(rounds):
        names = [f"q-{turn}-{number}" for number in range(ports)]
        took["REST, with the web UI open"].append(server_ms(server, names, create_port))
    return took


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ports", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    record, at = Record("api"), f"{options.ports} ports a round, SQLite"
    with TemporaryDirectory() as folder, api_server(f"sqlite://{folder}/api.db", Path(folder)) as server:
        took = asyncio.run(measure(server, options.ports, options.rounds))
    record.add("CPU for a request that does nothing", took.pop(NOTHING), who="REST", at=at, unit="ms")
    for who, values in took.items():
        record.add("CPU for a new port", values, who=who, at=at, unit="ms")
    ratio = median(took["REST"]) / median(took["Intent"])
    record.add("CPU for a new port: REST / Intent", [ratio], who="Plait", at=at, unit="", goal=at_most(RATIO))


if __name__ == "__main__":
    main()
