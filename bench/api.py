"""The CPU time of creating a port by REST, beside that by `Intent`.

    bench/run api [--ports 200] [--rounds 5]

Claim: REST costs at most 1.5 times as much as `Intent`.

Both create ports one by one, in turns, each in its own SQLite store. The time of REST is that of the whole
server: HTTP on its unix socket, the audit log, the answer, and the watch that feeds the web UI.
"""

import argparse
import asyncio
import json
import socket
import time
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


def post(connection: HTTPConnection, collection: str, **fields: Any) -> None:
    path = f"/api/v1/projects/default/{collection}"
    connection.request("POST", path, json.dumps(fields), {"Content-Type": "application/json"})
    response = connection.getresponse()
    body = response.read()
    assert response.status == 201, body


def connected(server: ApiServer) -> HTTPConnection:
    connection = HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(str(server.folder / "api.sock"))
    return connection


async def measure(server: ApiServer, ports: int, rounds: int) -> tuple[list[float], list[float]]:
    """Return the milliseconds for a port in each round: by `Intent`, and by REST."""
    store = open_store(f"sqlite://{server.folder}/intent.db")
    intent, by_intent, by_rest = Intent(store), [], []
    await intent.networks.create("web", subnets=[PREFIX])
    post(connected(server), "networks", name="web", subnets=[PREFIX])
    for turn in range(rounds):
        names = [f"p-{turn}-{number}" for number in range(ports)]
        began = time.process_time()
        for name in names:
            await intent.ports.create(PortSpec(name=name, network="web"))
        by_intent.append((time.process_time() - began) * 1000 / ports)
        connection, began = connected(server), cpu_s(server.process.pid)
        for name in names:
            post(connection, "ports", name=name, network="web")
        by_rest.append((cpu_s(server.process.pid) - began) * 1000 / ports)
    await store.close()
    return by_intent, by_rest


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ports", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    record, at = Record("api"), f"{options.ports} ports a round, SQLite"
    with TemporaryDirectory() as folder, api_server(f"sqlite://{folder}/api.db", Path(folder)) as server:
        by_intent, by_rest = asyncio.run(measure(server, options.ports, options.rounds))
    record.add("CPU for a new port", by_intent, who="Intent", at=at, unit="ms")
    record.add("CPU for a new port", by_rest, who="REST", at=at, unit="ms")
    ratio = median(by_rest) / median(by_intent)
    record.add("CPU for a new port: REST / Intent", [ratio], who="Plait", at=at, unit="", goal=at_most(RATIO))


if __name__ == "__main__":
    main()
