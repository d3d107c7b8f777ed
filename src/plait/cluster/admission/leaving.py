"""`plait cluster leave`: remove this host from the cluster, and delete its cluster files."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from plait.cluster import services
from plait.cluster.admission import admission, joining
from plait.cluster.admission.credentials import NotPermitted
from plait.cluster.admission.join_protocol import AskToDelete, Deleted, NotAdmitted
from plait.cluster.etcd import etcd, managing
from plait.cluster.files import Files
from plait.cluster.machine import addresses
from plait.cluster.recovery.standby import Copies
from plait.cluster.services import MachineError
from plait.cluster.steps import Step
from plait.intent.cluster.docker import docker_networks
from plait.intent.errors import counted
from plait.runtime.tasks import closed_after
from plait.store import keys
from plait.store.api import Store, StoreDenied, StoreError, StoreUntrusted
from plait.store.open import open_store


@dataclass(slots=True)
class Leaver:
    """A leaving member. With `is_forced` it leaves even with ports, as the last manager or without the store.

    `leave_mesh` removes the host's connection to the mesh, and the agent's keys. The files are removed last,
    so that the command can be repeated.
    """

    files: Files
    host: str
    is_forced: bool
    leave_mesh: Callable[[], None]
    warn: Callable[[str], None]
    _was_last: bool = False

    def steps(self) -> list[Step]:
        works = {
            **({} if self.is_forced else {"check that this host has no ports": self._check_empty}),
            **({"remove this manager's etcd": self._remove_etcd} if self.files.is_manager else {}),
            "stop the agent": self._stop_agent,
            f"delete host {self.host!r} from the cluster": self._delete_host,
            "remove this host's connection to the mesh, and its certificates": self._remove_mesh_and_files,
        }
        return [Step(title, lambda: False, work) for title, work in works.items()]

    async def _check_empty(self) -> None:
        async with self._open_store() as store:
            ports = await self._count_ports(store)
            networks = [] if ports is None else await docker_networks(store, self.host)
            if adopted := " ".join(sorted(network.bridge.name for network in networks if network.bridge)):
                raise MachineError(
                    f"host {self.host!r} has adopted networks, which need its agent: run 'plait docker adopt "
                    f"--undo {adopted}' first, or leave with --force"
                )
            if ports:
                raise MachineError(
                    f"host {self.host!r} has {counted(ports, 'port')}: move or delete them first ('plait "
                    f"port list --host {self.host}'), or leave with --force"
                )

    async def _remove_etcd(self) -> None:
        managing.ensure_administrator(self.files)
        own_addresses = addresses.of_etcd(self.files)
        with self._unless_forced():
            async with etcd.administration(self.files) as admin:
                self._was_last = own_addresses is not None and await etcd.voters(admin) == etcd.endpoints(
                    self.files, own_addresses
                )
            if not self._was_last:
                await managing.demote(self.files, self.host)
            elif not self.is_forced:
                raise MachineError(
                    f"host {self.host!r} has the cluster's only store: promote another host first, or "
                    "destroy the cluster with --force"
                )
            managing.resign(self.files)
        if self.files.is_manager:
            # The leave was forced without the store. The data stays, because it may be the only copy.
            services.disable(services.MANAGER)
            etcd.switch_off(self.files)

    async def _stop_agent(self) -> None:
        services.disable(services.AGENT, services.RENEWAL, services.RENEWAL_RUN)

    async def _delete_host(self) -> None:
        if self._was_last:
            return
        async with self._open_store() as store:
            if await self._count_ports(store) is not None:
                if routers := (await store.snapshot(keys.gateway_host.prefix(self.host))).items:
                    self.warn(
                        f"host {self.host!r} stays listed as a gateway host of "
                        f"{counted(len(routers), 'router')}: replace it with 'plait router set-gateway', or "
                        f"in OpenStack disable its agent; then run 'plait host delete {self.host}'"
                    )
                try:
                    await admission.forget(store, self.host)
                except StoreDenied:
                    await delete_by_manager(self.files, self.host)

    async def _remove_mesh_and_files(self) -> None:
        await asyncio.to_thread(self.leave_mesh)
        self.files.remove()

    async def _count_ports(self, store: Store) -> int | None:
        """Return how many ports the host has; None if the cluster has deleted it already."""
        try:
            return len((await store.snapshot(keys.bound.prefix(self.host))).items)
        except StoreDenied:
            return None

    @asynccontextmanager
    async def _open_store(self) -> AsyncIterator[Store]:
        async with closed_after(open_store(self.files.read().store)) as store:
            with self._unless_forced():
                yield store

    @contextmanager
    def _unless_forced(self) -> Iterator[None]:
        """Raise MachineError if the managers don't answer, unless the leave is forced."""
        try:
            yield
        except managing.TwoClusters:
            if not self.is_forced:
                raise
        except (StoreError, NotPermitted) as error:
            if not self.is_forced:
                recovery = "if the managers are lost, run 'plait cluster recover', "
                raise MachineError(
                    f"{error}; {'' if isinstance(error, StoreUntrusted) else recovery}or use '--force' to "
                    "leave without notifying them"
                ) from None


def undo_steps(files: Files, *, is_forced: bool) -> list[Step]:
    """Return the steps that undo an `init` or `join` which ended before this host was a member."""

    async def undo() -> None:
        takes_over = files.read().has_taken_over_etcd
        if takes_over and not is_forced:
            raise MachineError(
                "'plait cluster init' has begun to take over this host's etcd, which may refuse clients "
                "without a certificate already: repeat that command, or leave with --force"
            )
        if files.etcd_settings.exists():
            etcd.switch_off(files)
        if takes_over:
            services.enable(services.DEBIANS_ETCD)
        files.remove()

    return [Step("stop the etcd of the unfinished command, and remove its certificates", lambda: False, undo)]


def forget_original(files: Files, state_dir: Path, *, leave_mesh: Callable[[], None]) -> Step:
    """Return the step that removes a clone's identity. It contacts no manager, because the original stays."""

    def forget() -> None:
        services.disable(services.AGENT, services.RENEWAL, services.RENEWAL_RUN)
        managing.step_down(files)
        leave_mesh()
        Copies(state_dir).set_aside()
        (state_dir / "view").unlink(missing_ok=True)
        files.remove()

    return Step(
        "remove the original's keys from this clone", lambda: False, lambda: asyncio.to_thread(forget)
    )


async def delete_by_manager(files: Files, host: str) -> None:
    """Have a manager delete a host, because a member may not write its records. Raises NotPermitted."""
    try:
        await joining.ask_any(files, AskToDelete(host), Deleted)
    except NotAdmitted as error:
        raise NotPermitted(f"no manager could delete host {host!r}", str(error)) from None
