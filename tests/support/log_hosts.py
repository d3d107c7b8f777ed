"""Hosts on loopback with the agent's real part for logs, and a stand-in for Docker that counts its bytes.

tests/lab/logs holds the same behaviour against real Docker.
"""

import asyncio
import hashlib
import json
import struct
import tempfile
import threading
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from fractions import Fraction
from pathlib import Path
from time import time_ns
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from urllib.parse import parse_qsl, urlsplit

from msgspec.structs import replace

from plait.features.logs import agent
from plait.features.logs.options import LogOptions
from plait.model.codec import encode
from plait.model.engines.container_records import ContainerRecord
from plait.model.entities import Health, Host, LiveHost
from plait.net.docker.activation import EngineSocket
from plait.runtime.tasks import closed_after, until_one_ends
from plait.store import keys
from plait.store.api import Put, Store
from plait.store.open import open_store

OUT, ERR = 1, 2


def frame(stream: int, message: bytes) -> bytes:
    return struct.pack("!B3xI", stream, len(message)) + message


def stamp(moment_ns: int) -> bytes:
    seconds, rest = divmod(moment_ns, 10**9)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{rest:09}Z ".encode()


@dataclass
class FakeContainer:
    """`flood`: frames that follow its messages. `status`: that of the answer to a request for its log."""

    record: ContainerRecord
    messages: list[tuple[int, int, bytes]] = field(default_factory=list)
    flood: Iterable[bytes] = ()
    status: int = 200
    is_running: bool = False
    health: dict[str, Any] | None = None

    def check(self, output: str, *, failing_streak: int = 1) -> "FakeContainer":
        runs = [{"End": "2027-01-02T13:23:37Z", "ExitCode": 1, "Output": text} for text in ("older", output)]
        self.health = {"FailingStreak": failing_streak, "Log": runs}
        return self

    def say(self, *messages: bytes, stream: int = OUT) -> "FakeContainer":
        for message in messages:
            before_ns, _, before = self.messages[-1] if self.messages else (0, OUT, b"\n")
            moment_ns = max(time_ns(), before_ns + 1) if before.endswith(b"\n") else before_ns
            self.messages.append((moment_ns, stream, message))
        return self


class LogHost:
    """`sent_bytes`: of floods, as far as the agent has taken them. `open_logs`: requests that last."""

    def __init__(self, store: Store, name: str) -> None:
        self.store, self.name = store, name
        self.containers: dict[str, FakeContainer] = {}
        self.sent_bytes = self.open_logs = 0

    async def add(self, name: str, **fields: Any) -> FakeContainer:
        """Create a container, by default a stopped one of the project `shop`."""
        id = hashlib.sha256(f"{name}@{self.name}".encode()).hexdigest()
        record = ContainerRecord(host=self.name, id=id, name=name, state="exited", project="shop")
        self.containers[id] = container = FakeContainer(record)
        await self.change(container, **fields)
        return container

    async def change(self, container: FakeContainer, **fields: Any) -> None:
        container.record = record = replace(container.record, **fields)
        container.is_running = record.state == "running"
        await self.store.commit([], [Put(keys.container(self.name, record.id), encode(record))])

    async def as_docker(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            url = urlsplit((await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
            *_, id, what = url.path.split("/")
            status = 200 if what in ("version", "_ping") or id in self.containers else 404
            status = self.containers[id].status if what == "logs" and status == 200 else status
            writer.write(b"HTTP/1.0 %d Any\r\n\r\n" % status)
            if what != "logs" or status != 200:
                answer: dict[str, Any] = (
                    {"ApiVersion": "1.41", "Config": {}} if status == 200 else {"message": "no way"}
                )
                if status == 200 and (shown := self.containers.get(id)):
                    answer["State"] = {"Running": shown.is_running, "Health": shown.health}
                writer.write(json.dumps(answer).encode())
            else:
                self.open_logs += 1
                try:
                    log = self._write_log(self.containers[id], dict(parse_qsl(url.query)), writer)
                    await until_one_ends(log, _until_closed(reader))
                finally:
                    self.open_logs -= 1
        writer.close()

    async def _write_log(
        self, container: FakeContainer, query: dict[str, str], writer: asyncio.StreamWriter
    ) -> None:
        messages, since_ns = container.messages, Fraction(query["since"]) * 10**9
        position = 0 if query["tail"] == "all" else max(0, len(messages) - int(query["tail"]))
        while True:
            for moment_ns, stream, message in messages[position:]:
                if since_ns <= moment_ns <= (Fraction(query["until"]) * 10**9 or moment_ns):
                    writer.write(frame(stream, stamp(moment_ns) * int(query["timestamps"]) + message))
            position = len(messages)
            if query["follow"] == "0" or not container.is_running:
                break
            await asyncio.sleep(0.005)
        for part in container.flood:
            writer.write(part)
            await writer.drain()
            self.sent_bytes += len(part)


async def _until_closed(reader: asyncio.StreamReader) -> None:
    await reader.read()


@asynccontextmanager
async def log_host(store: Store, name: str, *, remote_logs: bool = True) -> AsyncIterator[LogHost]:
    """Lend a live host."""
    host = LogHost(store, name)
    async with AsyncExitStack() as stack:
        # No process is named dockerd here, so each request would search all processes for one.
        stack.enter_context(patch.object(EngineSocket, "would_start", return_value=False))
        socket = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "docker.sock"
        stack.callback((await asyncio.start_unix_server(host.as_docker, socket)).close)
        options = LogOptions(remote_logs=True) if remote_logs else LogOptions()
        driver: Any = SimpleNamespace(
            store=store,
            config=SimpleNamespace(host=name, docker_engine=socket, of=lambda _: options),
            engine=SimpleNamespace(gate=SimpleNamespace(opened=lambda: asyncio.sleep(0))),
            vtep=SimpleNamespace(address="127.0.0.1", outside="127.0.0.1"),
        )
        parts = list(agent.parts(driver))
        abilities = tuple(ability for part in parts for ability in part.abilities)
        records = {
            keys.inventory(name): Host(name=name),
            keys.host(name): LiveHost(name=name, vtep="127.0.0.1", abilities=abilities),
            keys.health(name): Health(host=name),
        }
        await store.commit([], [Put(key, encode(record)) for key, record in records.items()])
        running = asyncio.gather(*(part.run() for part in parts), return_exceptions=True)
        try:
            yield host
        finally:
            running.cancel()
            with suppress(asyncio.CancelledError):
                await running


@contextmanager
def log_hosts(store_url: str, **options: bool) -> Iterator[SimpleNamespace]:
    """Lend hosts, each with its `remote_logs`, that run in a thread. `call` runs a coroutine there."""
    loop, stack = asyncio.new_event_loop(), AsyncExitStack()
    (thread := threading.Thread(target=loop.run_forever, daemon=True)).start()

    def call(work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, loop).result()

    async def start() -> dict[str, LogHost]:
        store = await stack.enter_async_context(closed_after(open_store(store_url)))
        return {
            name: await stack.enter_async_context(log_host(store, name, remote_logs=is_on))
            for name, is_on in options.items()
        }

    try:
        yield SimpleNamespace(call=call, **call(start()))
    finally:
        call(stack.aclose())
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
