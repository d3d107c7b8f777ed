"""Ports leave their host by intent alone, for any fault of a store; an accepted store is followed."""

import asyncio
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.support.stores import FaultyStore

from plait.agent.engine import Engine
from plait.agent.feeds.intent import IntentFeed
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.store_acceptance import StoreAcceptance
from plait.agent.state_cache import from_disk, known_from_disk, known_to_disk, records_of, to_disk
from plait.intent.cluster.acceptance import accept
from plait.model.codec import encode
from plait.model.entities import Network, Port
from plait.model.view.records import Change
from plait.reach.api import Interest
from plait.store import keys
from plait.store.api import Delete, Put, StoreError, Write
from plait.store.memory import MemoryStore

NETWORK = Network(id="n", name="n", vni=5000)
SETTLED_S = 6.0


class Rushing(asyncio.SelectorEventLoop):
    """An event loop whose time passes at once when nothing is left to do."""

    now = 0.0

    def time(self) -> float:
        return self.now

    def _run_once(self) -> None:
        if not self._ready and self._scheduled:  # type: ignore[attr-defined]
            # The loop drops cancelled timers, and would wait for the next one in real time.
            due = (timer.when() for timer in self._scheduled if not timer.cancelled())  # type: ignore[attr-defined]
            self.now = max(self.now, min(due, default=0.0))
        elif self._scheduled and 0 < self._scheduled[0].when() - self.now < 1e-9:  # type: ignore[attr-defined]
            # The loop runs a timer that is so near. Its task would see no time pass, and wait again for ever.
            self.now = self._scheduled[0].when()  # type: ignore[attr-defined]
        super()._run_once()  # type: ignore[misc]


def rush(work: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=Rushing) as runner:
        runner.run(work)


class Client(FaultyStore):
    """One of several: closing it leaves the data to the others."""

    async def close(self) -> None: ...


class Server:
    """Where the store is; its data may be replaced under all who use it."""

    def __init__(self) -> None:
        self.data = MemoryStore()
        self.clients: list[Client] = []

    def open(self) -> Client:
        client = Client(self.data)
        self.clients.append(client)
        return client

    def backup(self) -> MemoryStore:
        copy = MemoryStore()
        contents = self.data._contents
        copy._contents.restore(contents.revision, [(*row[:3], None) for row in contents.rows()])
        copy._contents._history = contents._history.copy()
        return copy

    async def restore(self, data: MemoryStore, *, commits_since: int = 0) -> None:
        for client in self.clients:
            client.lose()
        await asyncio.sleep(SETTLED_S)
        self.data = data
        for _ in range(commits_since):
            await self.write(Put("others", b""))
        for client in self.clients:
            client._store = data
            client.find()

    async def write(self, *writes: Write) -> None:
        await self.data.commit([], writes)


class Host:
    """An agent's feed of intent, with a last view that outlives it."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.disk: dict[str, bytes] = {}
        self.tasks: list[asyncio.Task[None]] = []
        self.start()

    def start(self) -> None:
        self.engine = Engine("h1", self.remember)
        self.store = KnownStore(
            self.server.open(),
            "h1",
            boot="b",
            needed_keys=lambda: records_of(self.engine.view),
            on_written=lambda: self.remember(()),
        )
        self.store.known = known_from_disk(self.disk)
        self.engine.change(list(from_disk(dict(self.disk))))
        held = StoreAcceptance(
            self.store,
            "h1",
            open_store=self.server.open,
            ports=lambda: list(self.engine.view.all(Port)),
            restart=lambda: self.tasks.append(asyncio.ensure_future(self.restart())),
        )
        feed = IntentFeed(self.store, self.engine, Interest(), lambda reason: None)
        self.reported: set[str] = set()
        self.tasks = [asyncio.ensure_future(work) for work in (feed.run(), held.run())]

    def remember(self, changes: Iterable[Change]) -> None:
        for key, value in (*to_disk(changes), *known_to_disk(self.store.known if self.tasks else None)):
            if value is None:
                self.disk.pop(key, None)
            else:
                self.disk[key] = value

    async def restart(self) -> None:
        for task in self.tasks[:2]:
            task.cancel()
        await asyncio.wait(self.tasks[:2])
        self.start()

    async def report(self) -> None:
        """Write the status of new ports, as an agent does once they are up."""
        if new := self.ports() - self.reported:
            self.reported |= new
            with suppress(StoreError):
                await self.store.commit([], [Put(keys.status("h1", id), b"up") for id in new])

    def ports(self) -> set[str]:
        return {port.id for port in self.engine.view.all(Port)}


def port(number: int) -> Port:
    return Port(
        id=f"p{number}", name=f"p{number}", network="n", mac=f"02:00:00:00:00:{number:02x}", host="h1"
    )


def records(port: Port) -> list[str]:
    return [keys.port("n", port.id), keys.bound("h1", port.id)]


def created(number: int) -> list[Write]:
    """A port, and its network if that is not there."""
    records_of_port = [Put(key, encode(port(number))) for key in records(port(number))]
    return [Put(keys.network("n"), encode(NETWORK)), *records_of_port]


STEPS = ["create", "delete", "unbind", "empty", "backup", "restore", "replace", "restart", "accept"]
histories = st.lists(st.tuples(st.sampled_from(STEPS), st.integers(0, 3)), max_size=14)


@settings(max_examples=60, deadline=None)
@given(histories)
@example([("create", 1), ("restore", 1), ("restart", 0)])
@example([("create", 1), ("restore", 0), ("restart", 0)])
@example([("empty", 0), ("create", 1), ("restart", 0), ("restore", 0)])
@example([("unbind", 0), ("replace", 0), ("accept", 0)])
@pytest.mark.ci
def test_a_port_leaves_its_host_only_by_intent_whatever_becomes_of_the_store(
    history: list[tuple[str, int]],
) -> None:
    rush(play(history))


async def play(history: list[tuple[str, int]]) -> None:
    server = Server()
    await server.write(*created(0))
    host = Host(server)
    await asyncio.sleep(SETTLED_S)
    await host.report()
    running, backup = {"p0"}, server.backup()
    for what, number in history:
        match what:
            case "create":
                await server.write(*created(number))
            case "delete":
                await server.write(*(Delete(key) for key in records(port(number))))
                running.discard(port(number).id)
            case "unbind":
                await server.write(*(Delete(keys.bound("h1", f"p{each}")) for each in range(4)))
            case "empty":
                await server.write(*(Delete(key) for key in server.data._contents.items))
            case "backup":
                backup = server.backup()
            case "restore":
                await server.restore(backup, commits_since=20 * number)
                backup = server.backup()
            case "replace":
                await server.restore(MemoryStore())
            case "restart":
                await host.restart()
            case "accept":
                await accept(server.data, ["h1"])
                running.clear()
        await asyncio.sleep(SETTLED_S)
        assert running <= host.ports(), what
        assert not running or host.engine.view.get(Network, "n") == NETWORK, what
        await host.report()
        if host.engine.view.get(Network, "n") is not None:
            # Without its network, which a refused store may withhold, a new port is not up.
            running |= host.ports()
    await accept(server.data, ["h1"])
    await asyncio.sleep(SETTLED_S)
    await host.restart()
    await asyncio.sleep(SETTLED_S)
    wanted = {key.rpartition("/")[2] for key in (await server.data.snapshot(keys.bound.prefix("h1"))).items}
    assert host.ports() == wanted
    for task in host.tasks:
        task.cancel()
