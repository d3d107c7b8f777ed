"""etcd's users and their roles follow the store's members, and a deleted host's connections are ended.

Rule 1: permissions are granted before others are revoked, so a host whose roles change has no gap.
Rule 2: only differences are written, because etcd recomputes all users' permissions after each change.
Rule 3: a member's record is read again after its user was written: another manager may have been faster.

A watch outlives its user, so the manager ends a deleted host's connections.
`ss --kill` exits with 0 even if the kernel can't end connections (without CONFIG_INET_DIAG_DESTROY). So the
connections are listed again afterwards, and `plait status` shows those that remain until they have ended.
"""

import asyncio
from contextlib import suppress
from typing import NamedTuple

import structlog

from plait.cluster.etcd import roles
from plait.cluster.etcd.reconciling import keep_reconciled
from plait.cluster.pki import certificates
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission, host_of_user
from plait.model.codec import decode, encode
from plait.model.entities import ProblemReport
from plait.model.health import fault_kinds
from plait.net.processes import programs
from plait.runtime.threads import to_its_end
from plait.store import keys
from plait.store.api import Item, Put, Store, StoreError
from plait.store.etcd.admin import EtcdAdmin

log = structlog.get_logger("plait.manager")

CHECK_S = 2.0
REPORT_TTL_S = 8.0
"""A report is written again after each check, and so expires soon after the last connection has ended."""


class _Connection(NamedTuple):
    """The two ends of a connection, each as `address:port`."""

    etcd: str
    peer: str


class RemovedHosts:
    """`etcd_port`: the port at which this manager's etcd serves hosts."""

    def __init__(self, store: Store, *, etcd_port: int, unit: str = "plait-etcd") -> None:
        self._unit = unit
        self._store = store
        self._etcd_port = etcd_port
        self._remaining: dict[tuple[str, str], set[_Connection]] = {}
        """The connections that could not be ended, by the name and address of their host."""

    async def disconnect(self, host: str, address: str) -> None:
        """End the present connections of a host. Later ones are harmless, because its user is deleted."""
        log.info("closing a removed host's connections to etcd", host=host, at=address)
        before = await self._connections(address)
        done = await self._ss(address, "--kill")
        if remaining := before & await self._connections(address):
            self._remaining[host, address] = remaining
        if remaining or done.returncode:
            why = done.stderr.strip() or "the kernel does not support it"
            log.warning("a removed host's connections to etcd can't be closed", host=host, why=why)

    async def run(self) -> None:
        """Report the remaining connections, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_S)
            for (host, address), remaining in list(self._remaining.items()):
                remaining.intersection_update(await self._connections(address))
                if not remaining:
                    del self._remaining[host, address]
                    continue
                with suppress(StoreError):  # The verdict shows a store that fails.
                    await self._report_open_connection(host, min(remaining).etcd)

    async def _report_open_connection(self, host: str, etcd: str) -> None:
        fault = fault_kinds.DELETED_HOST_READS(host=host, unit=self._unit)
        report = ProblemReport(reporter="manager", problems=(fault.of("etcd", etcd),))
        lease = await self._store.grant(REPORT_TTL_S)
        await self._store.commit((), [Put(keys.problems(f"etcd/{etcd}/{host}"), encode(report), lease)])

    async def _connections(self, address: str) -> set[_Connection]:
        rows = (line.split() for line in (await self._ss(address)).stdout.splitlines())
        return {_Connection(*row[3:5]) for row in rows if row[:1] == ["ESTAB"]}

    async def _ss(self, address: str, *options: str) -> programs.Result:
        ends = "src", f":{self._etcd_port}", "dst", f"[{address}]" if ":" in address else address
        command = ["ss", *options, "--tcp", "--numeric", "--no-header", *ends]
        return await to_its_end(lambda: programs.run(*command))


class Users:
    """The task that reconciles etcd's users. `etcd_port` is the client port of this manager's etcd.

    Those of one process share a `turn`, so that they don't write the same difference twice.
    """

    def __init__(
        self,
        store: Store,
        admin: EtcdAdmin,
        *,
        etcd_port: int,
        unit: str = "plait-etcd",
        turn: asyncio.Lock | None = None,
    ) -> None:
        self._store = store
        self._admin = admin
        self._removed = RemovedHosts(store, etcd_port=etcd_port, unit=unit)
        self._members: dict[str, Admission] = {}
        self._has_begun = False
        self._turn = turn or asyncio.Lock()

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._removed.run(), name="removed hosts")
            await keep_reconciled(self._store, [keys.ADMITTED], self._reconcile, what="users of etcd")

    async def update(self, host: str) -> None:
        """Create, change or remove the user of one host. Raises StoreError."""
        async with self._turn:
            record = await self._read_admission(host)
            while True:
                await (self._remove_user(host) if record is None else self._grant_roles(host, record))
                before, record = record, await self._read_admission(host)
                if record == before:
                    return

    async def _reconcile(self, changed: set[str]) -> None:
        hosts = {key.removeprefix(keys.ADMITTED) for key in changed}
        if not self._has_begun:
            await set_shared_roles(self._admin)
            # Hosts may have been deleted while no manager ran.
            hosts.update(filter(None, map(host_of_user, await self._admin.users())))
        for host in sorted(hosts):
            await self.update(host)
        self._has_begun = True

    async def _read_admission(self, host: str) -> Item | None:
        return (await self._store.get([keys.admitted(host)])).items.get(keys.admitted(host))

    async def _grant_roles(self, host: str, record: Item) -> None:
        try:
            member = decode(Admission, record.value)
        except Invalid as error:
            log.warning(
                "admission record is unreadable, keeping the host's permissions", host=host, reason=str(error)
            )
            return
        await self._delete_users(host, but=member.user)
        former, self._members[host] = self._members.get(host, member), member
        if former.user != member.user and former.address != member.address:
            await self._removed.disconnect(host, former.address)
        role, wanted = certificates.HOST + host, roles.of(member)
        if role in wanted:
            await self._admin.set_role(role, roles.own(member))
        await self._admin.set_user(member.user, wanted)

    async def _remove_user(self, host: str) -> None:
        # Remove the role first, because after an interruption the host is found by its user.
        await self._admin.delete_role(certificates.HOST + host)
        await self._delete_users(host)
        if (former := self._members.pop(host, None)) is not None:
            await self._removed.disconnect(host, former.address)

    async def _delete_users(self, host: str, *, but: str = "") -> None:
        for user in await self._admin.users() - {but}:
            if host_of_user(user) == host:
                await self._admin.delete_user(user)


async def set_shared_roles(admin: EtcdAdmin) -> None:
    """Write the roles that several hosts have. Raises StoreError."""
    for role, rights in roles.shared().items():
        await admin.set_role(role, rights)
