"""Controllers without drivers on a store in memory, and hosts that call them on the loopback."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from tests.support.ports import free_port

from plait.cluster.files import Paths
from plait.cluster.pki import certificates
from plait.controller.certificates import PoolCA
from plait.controller.membership import ClaimedHosts, Membership
from plait.intent.cluster.hosts import add_host
from plait.model.cluster.pool import AgentlessHost, Controller
from plait.net.transport.stream import TlsFiles, dial
from plait.store.memory import MemoryStore

HERE = "127.0.0.1"


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.005)


class Member:
    """A controller that only notes its claims."""

    def __init__(self, pool: "Scene", name: str, grace_s: float) -> None:
        ports = {"openflow_port": free_port(), "ovsdb_port": free_port()}
        self.record = Controller(name=name, address=HERE, authority=pool.authority.fingerprint, **ports)
        self.held: ClaimedHosts = {}
        self.membership = Membership(
            pool.store, self.record, lease_ttl_s=300, grace_s=grace_s, on_held=self._hold
        )
        self.listener = self.membership.listener
        context = pool.authority.server_context(HERE, time.time())
        self.listening = self.listener.listening(HERE, context, **ports)
        self.task = asyncio.create_task(self.membership.run())

    def _hold(self, held: ClaimedHosts) -> None:
        self.held = dict(held)

    async def end(self) -> None:
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)


class Scene:
    """A store with an authority."""

    def __init__(self, folder: Path, stack: AsyncExitStack) -> None:
        self.folder = folder
        self.store = MemoryStore()
        self.authority = PoolCA.create(folder / "pool", time.time())
        self._stack = stack
        self._members: list[Member] = []

    async def controller(self, name: str, *, grace_s: float = 3600) -> Member:
        member = Member(self, name, grace_s)
        await self._stack.enter_async_context(member.listening)
        self._stack.push_async_callback(member.end)
        self._members.append(member)
        return member

    def files(self, identity: certificates.Identity) -> TlsFiles:
        name = certificates.fingerprint(identity.certificate)
        paths = Paths(self.folder / f"{name}.crt", self.folder / f"{name}.key")
        paths.write(identity)
        return TlsFiles(str(self.authority.folder / "ca.crt"), str(paths.certificate), str(paths.key))

    async def add(self, host: str, identity: certificates.Identity | None = None) -> TlsFiles:
        """Add a host, or give it another certificate; return when all controllers know that."""
        identity = identity or self.authority.issue(host, time.time())
        pinned = certificates.fingerprint(identity.certificate)
        record = AgentlessHost(name=host, certificate=pinned, underlay_address="192.0.2.1")
        await add_host(self.store, record, replaces=True)
        for member in self._members:
            board = member.listener
            await until(lambda board=board: host in board.lines and board.lines[host].certificate == pinned)
        return self.files(identity)

    async def call(self, member: Member, tls: TlsFiles) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection to the port for OVSDB, and say nothing."""
        reader, writer = await dial(member.record.ovsdb_target, tls)
        self._stack.callback(writer.transport.abort)
        return reader, writer


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    async with AsyncExitStack() as stack:
        yield Scene(tmp_path, stack)
