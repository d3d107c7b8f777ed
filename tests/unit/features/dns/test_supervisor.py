"""An agent and whatever answers at its resolver's socket."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from tests.unit.agent.scene import on_each_state, until

from plait import __version__
from plait.agent.engine import Engine
from plait.features.dns.paths import handover_socket_of
from plait.features.dns.resolver.protocol import (
    FORMAT,
    Changes,
    Configure,
    End,
    Hello,
    Message,
    Reader,
    Report,
    encode,
)
from plait.features.dns.resolver.resolver import Settings
from plait.features.dns.supervisor import ResolverSupervisor
from plait.model.entities import Endpoint, Network
from plait.model.view.records import Change
from plait.net.transport.unix_socket import bound_at

NO_NAMESPACE = "plait-of-nobody"
SETTINGS = Settings(servers=("192.0.2.53",))


class Fake:
    """Sends its hello, and records all messages."""

    def __init__(self, hello: Hello) -> None:
        self._hello = hello
        self.received: list[Message] = []
        self.writer: asyncio.StreamWriter | None = None
        self.connections = 0

    async def converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        self.writer = writer
        writer.write(encode(self._hello))
        messages = Reader()
        while data := await reader.read(1 << 16):
            self.received += messages.feed(data)
            if End() in self.received:
                break
        writer.close()


@asynccontextmanager
async def supervised(path: Path, fake: Fake) -> AsyncIterator[tuple[Engine, list[str], ResolverSupervisor]]:
    engine, states = Engine("h1"), list[str]()
    on_each_state(engine, states.append)
    supervising = ResolverSupervisor(
        engine,
        namespace=NO_NAMESPACE,
        socket=path,
        settings=lambda: SETTINGS,
        log_options=(),
    )
    engine.change([Change(Network, "n", Network(id="n", name="blue", vni=5))])
    engine.open_gate()
    server = await asyncio.start_unix_server(fake.converse, path)
    tasks = [asyncio.create_task(engine.run()), asyncio.create_task(supervising.run())]
    try:
        with bound_at(handover_socket_of(path), socket.SOCK_SEQPACKET) as handover:
            handover.listen()
            yield engine, states, supervising
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        server.close()


async def test_a_running_resolver_gets_all_entries_and_then_the_differences(tmp_path: Path) -> None:
    fake = Fake(Hello(__version__, 1, 7, FORMAT))
    async with supervised(tmp_path / "sock", fake) as (engine, states, supervising):
        await until(lambda: "ok" in states)
        await until(lambda: fake.received[:1] == [Configure(SETTINGS)])
        await until(lambda: any(isinstance(each, Changes) and each.entries for each in fake.received))
        before = len(fake.received)
        endpoint = Endpoint(network="n", port="r", mac="02:00:00:00:00:02", host="h2", names=("db",))
        engine.change([Change(Endpoint, "r", endpoint)])
        await until(lambda: len(fake.received) > before)
        update = fake.received[before]
        assert isinstance(update, Changes)
        assert [(each.kind, each.id) for each in update.entries] == [("endpoint", "r")]
        assert fake.writer is not None
        fake.writer.write(encode(Report("192.0.2.53 leads back", 5)))
        await until(lambda: states[-1] == "192.0.2.53 leads back")
        assert supervising.report.answered == 5


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (Hello("0.0.1", 1, 7, FORMAT), "version 0.0.1"),
        (Hello(__version__, 1, 7), f"version {__version__}, build 0"),
    ],
)
async def test_one_of_another_version_is_ended(tmp_path: Path, hello: Hello, reason: str) -> None:
    fake = Fake(hello)
    async with supervised(tmp_path / "sock", fake) as (_, states, _):
        await until(lambda: fake.received == [End()])
        await until(lambda: any(reason in state for state in states))


async def test_a_new_connection_to_the_resolver_begins_with_all_entries(tmp_path: Path) -> None:
    fake = Fake(Hello(__version__, 1, 7, FORMAT))
    async with supervised(tmp_path / "sock", fake) as (_, states, _):
        await until(lambda: "ok" in states)
        assert fake.writer is not None
        fake.writer.transport.abort()
        await until(lambda: fake.connections == 2 and fake.received.count(Configure(SETTINGS)) == 2)


async def test_where_the_namespace_is_missing_none_is_started(tmp_path: Path) -> None:
    states: list[str] = []
    engine = Engine("h1")
    engine.open_gate()
    on_each_state(engine, states.append)
    supervising = ResolverSupervisor(
        engine,
        namespace=NO_NAMESPACE,
        socket=tmp_path / "sock",
        settings=lambda: SETTINGS,
        log_options=(),
    )
    task = asyncio.create_task(supervising.run())
    await until(lambda: f"no resolver: network namespace {NO_NAMESPACE} is missing" in states)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
