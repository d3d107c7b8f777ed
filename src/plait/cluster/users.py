"""etcd's users and their roles follow the store's members, on every manager.

Rule 1: permissions are granted before others are revoked, so a host whose roles change has no gap.
Rule 2: only differences are written, because etcd recomputes all users' permissions after each change.
Rule 3: a member's record is read again after its user was written: another manager may have been faster.
"""

import asyncio

import structlog

from plait.cluster import certificates, roles
from plait.cluster.reconciling import keep_reconciled
from plait.cluster.removed_hosts import RemovedHosts
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.membership import Admission
from plait.store import keys
from plait.store.api import Item, Store
from plait.store.etcd.admin import EtcdAdmin

log = structlog.get_logger("plait.manager")


class Users:
    """The task that reconciles etcd's users. `etcd_port` is the client port of this manager's etcd."""

    def __init__(self, store: Store, admin: EtcdAdmin, *, etcd_port: int) -> None:
        self._store = store
        self._admin = admin
        self._removed = RemovedHosts(store, etcd_port=etcd_port)
        self._addresses: dict[str, str] = {}
        self._has_begun = False
        self._turn = asyncio.Lock()

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._removed.run(), name="removed hosts")
            await keep_reconciled(self._store, [keys.ADMITTED], self._reconcile, what="users of etcd")

    async def update(self, host: str) -> None:
        """Create, change or remove the user of one host. Raises StoreError."""
        async with self._turn:
            record = await self._record(host)
            while True:
                await (self._remove(host) if record is None else self._grant(host, record))
                before, record = record, await self._record(host)
                if record == before:
                    return

    async def _reconcile(self, changed: set[str]) -> None:
        hosts = {key.removeprefix(keys.ADMITTED) for key in changed}
        if not self._has_begun:
            await set_shared_roles(self._admin)
            # Hosts may have been deleted while no manager ran.
            users = (user for user in await self._admin.users() if user.startswith(certificates.HOST))
            hosts.update(user.removeprefix(certificates.HOST) for user in users)
        for host in sorted(hosts):
            await self.update(host)
        self._has_begun = True

    async def _record(self, host: str) -> Item | None:
        return (await self._store.get([keys.admitted(host)])).items.get(keys.admitted(host))

    async def _grant(self, host: str, record: Item) -> None:
        try:
            member = decode(Admission, record.value)
        except Invalid as error:
            log.warning("admission is unreadable, the host's rights stay", host=host, reason=str(error))
            return
        self._addresses[host] = member.address
        user, wanted = certificates.HOST + host, roles.of(member)
        if user in wanted:
            await self._admin.set_role(user, roles.own(host))
        await self._admin.set_user(user, wanted)

    async def _remove(self, host: str) -> None:
        # Remove the role first, because after an interruption the host is found by its user.
        await self._admin.delete_role(certificates.HOST + host)
        await self._admin.delete_user(certificates.HOST + host)
        if (address := self._addresses.pop(host, None)) is not None:
            await self._removed.disconnect(host, address)


async def set_shared_roles(admin: EtcdAdmin) -> None:
    """Write the roles that several hosts have. Raises StoreError."""
    for role, rights in roles.shared().items():
        await admin.set_role(role, rights)
