"""A cluster with one manager, on a real etcd with TLS, and folders as machines."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.support.daemons.etcd import EtcdServer
from tests.support.ports import free_port

from plait.cluster import options, services
from plait.cluster.admission import admission, join_protocol, joining
from plait.cluster.admission.admission_service import Manager
from plait.cluster.admission.tokens import Token
from plait.cluster.bootstrap import admit_first
from plait.cluster.etcd import etcd
from plait.cluster.etcd.etcd_members import EtcdMember, EtcdMembers
from plait.cluster.files import Files
from plait.cluster.pki import certificates
from plait.lab.recipes import ServerTls
from plait.model.cluster.membership import Admission, ClusterSettings, host_of_user
from plait.model.codec import decode, encode
from plait.store import keys
from plait.store.api import Put
from plait.store.etcd.admin import EtcdAdmin, Range
from plait.store.etcd.client import Tls
from plait.store.etcd.driver import EtcdStore


async def until(condition) -> None:
    async with asyncio.timeout(20):
        while not await condition():  # noqa: ASYNC110 - etcd's users have no event
            await asyncio.sleep(0.02)


class Cluster:
    """The manager `m1`: its files, its etcd, and its service."""

    def __init__(self, folder: Path) -> None:
        self.files = Files(folder / "m1")
        now = time.time()
        authority = certificates.new_authority(now)
        self.files.authority.write(authority)
        self.files.administrator.write(certificates.issue(authority, "root", now=now))
        server = certificates.issue(authority, "manager:m1", now=now, addresses=["127.0.0.1"])
        self.files.server.write(server)
        self.files.host.write(certificates.issue(authority, "host:m1", now=now))
        etcd.give_keys(self.files)
        tls = ServerTls(self.files.server.certificate, self.files.server.key, self.files.etcd_authorities)
        self.server = EtcdServer(folder / "etcd", tls=tls)
        self.port = 0
        self.stores: list[EtcdStore] = []
        self._running: list[AsyncExitStack] = []

    @property
    def authority(self) -> str:
        """The certificate of the authority that signs, PEM."""
        return certificates.split_bundle(self.files.authorities.read_text())[0]

    def store_of(self, files: Files, *, as_administrator: bool = False) -> EtcdStore:
        own = files.administrator if as_administrator else files.host
        return EtcdStore([self.server.endpoint], tls=Tls(files.authorities, own.certificate, own.key))

    def opened(self, files: Files) -> EtcdStore:
        """Return a host's store, which is closed after the test."""
        self.stores.append(self.store_of(files))
        return self.stores[-1]

    async def member(self, host: str) -> Files:
        """Have a host join."""
        files = Files(self.files.folder.with_name(host))
        admitted = await joining.join(files, await self.token(), host)
        options.change(files, {"host": host, "store": options.store_url(files, admitted.managers)})
        return files

    async def roles_of(self, host: str) -> set[str]:
        """Return the roles of all users that etcd has for a host."""
        users = [user for user in await self.admin.users() if host_of_user(user) == host]
        return {role for user in users for role in await self.admin.roles_of(user) or ()}

    async def until_roles(self, host: str, *roles: str) -> None:
        async def has_them() -> bool:
            return await self.roles_of(host) == set(roles)

        await until(has_them)

    async def make_earlier(self) -> None:
        """Stop the manager's service, and leave etcd as earlier versions did: with one role for all hosts."""
        await self.stop()
        rights = {
            Range("plait/v1/", "plait/v1/cluster/", is_writable=True),
            Range("plait/v1/cluster/", "plait/v1/cluster0", is_writable=False),
            Range("plait/v1/cluster0", "plait/v10", is_writable=True),
        }
        async with etcd.store(self.files) as store, etcd.administration(self.files) as admin:
            await admin.set_role("host", rights)
            for key, item in (await store.snapshot(keys.ADMITTED)).items.items():
                member = replace(decode(Admission, item.value), is_limited=False)
                await store.commit([], [Put(key, encode(member))])
                await admin.set_user(member.user, {"host"})
                await admin.delete_role(f"host:{member.host}")
            for role in ("member", "manager"):
                await admin.delete_role(role)

    async def token(
        self, *, lasts_s: float = 60, uses: int | None = None, for_managers: bool = False
    ) -> Token:
        secret = await admission.permit(
            self.store, expires_at=time.time() + lasts_s, uses=uses, for_managers=for_managers
        )
        return Token(certificates.fingerprint(self.authority.encode()), secret, "127.0.0.1", self.port)

    async def found(self) -> None:
        """Start all, and write what `plait cluster init` does."""
        self.server.start()
        self.port = free_port()
        own = self.files.administrator
        admin = EtcdAdmin([self.server.endpoint], Tls(self.files.authorities, own.certificate, own.key))
        await admit_first(admin, "host:m1")
        await admin.close()
        await self.start()
        settings = ClusterSettings(encryption="off", authorities=(self.authority,))
        own_record = Admission(
            host="m1",
            public_key="00",
            permit="",
            address="127.0.0.1",
            expires_at=time.time() + 1000,
            signed_by=certificates.fingerprint(self.authority.encode()),
            is_manager=True,
        )
        writes = [Put(keys.SETTINGS, encode(settings)), Put(keys.admitted("m1"), encode(own_record))]
        await self.store.commit([], writes)
        url = options.store_url(self.files, [self.server.endpoint])
        options.change(self.files, {"host": "m1", "store": url})

    async def start(self, *fallbacks: EtcdMember) -> None:
        """Start the manager's service with the files as they are."""
        stack = AsyncExitStack()
        own = self.files.administrator
        self.admin = EtcdAdmin([self.server.endpoint], Tls(self.files.authorities, own.certificate, own.key))
        stack.push_async_callback(self.admin.close)
        self.store = self.store_of(self.files, as_administrator=True)
        stack.push_async_callback(self.store.close)
        etcd_port = int(self.server.endpoint.rpartition(":")[2])
        members = EtcdMembers(EtcdMember(self.store, self.admin), fallbacks)
        manager = Manager(self.files, members, etcd_port=etcd_port)
        serving = asyncio.create_task(manager.run(self.port))
        stack.push_async_callback(_ended, serving)
        self._running.append(stack)
        while True:
            assert not serving.done(), serving.exception()
            with suppress(join_protocol.NotAdmitted):
                await join_protocol.authority(await self.token())
                return
            await asyncio.sleep(0.01)

    async def stop(self) -> None:
        """Stop the manager's service."""
        while self._running:
            await self._running.pop().aclose()


async def _ended(task: asyncio.Task[None]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    made = Cluster(tmp_path)
    try:
        await made.found()
        yield made
    finally:
        for store in made.stores:
            await store.close()
        await made.stop()
        made.server.stop()


@pytest.fixture
def restarted(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The services that were to be restarted; the test's etcd is."""
    asked: list[str] = []

    def restart(*units: str) -> None:
        asked.extend(units)
        if etcd.service(cluster.files) in units:
            cluster.server.stop()
            cluster.server.start()

    monkeypatch.setattr(services, "restart", restart)
    monkeypatch.setattr(services, "restart_running", restart)
    monkeypatch.setattr(services, "stop", lambda unit: None)
    monkeypatch.setattr(joining, "JOIN_PORT", cluster.port)
    return asked
