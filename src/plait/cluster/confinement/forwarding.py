"""A member's store, which sends a commit to a manager once etcd denies it the rights of a member.

So a host needs no option and no restart when it is confined or released, and others send no further request.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from plait.cluster.confinement.hidden_reads import HiddenReads
from plait.cluster.etcd.key_ranges import OF_HOSTS, OF_MANAGERS, is_own
from plait.cluster.files import Files, of_store
from plait.intent.errors import NotGranted
from plait.store import keys
from plait.store.api import Committed, Compare, Conflict, Put, Store, StoreDenied, StoreUnavailable, Write

Forward = Callable[[Sequence[Compare], dict[str, bytes | None]], Awaitable[Committed | Conflict | None]]
"""As `Committer.commit`."""
_NEVER_GRANTED = (*OF_MANAGERS, *OF_HOSTS, keys.PROBLEMS, keys.STORE, keys.GOSSIP_KEYS)


def for_member(url: str, store: Store) -> Store:
    """Return the store of that URL as this host can read and write it."""
    if (files := of_store(url)) is None:
        return store
    return ForwardingStore(HiddenReads(url, store), files.read().host, _Managers(files).commit)


class ForwardingStore:
    """The store contract. A commit also raises NotGranted."""

    def __init__(self, store: Store, host: str, forward: Forward) -> None:
        self._store, self._host, self._forward = store, host, forward
        self._is_confined = False
        self.snapshot, self.snapshots, self.first = store.snapshot, store.snapshots, store.first
        self.get, self.watch, self.close, self.problems = store.get, store.watch, store.close, store.problems
        self.grant, self.keep_alive, self.revoke = store.grant, store.keep_alive, store.revoke

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        if not (self._is_confined and self._needs_manager(writes)):
            try:
                return await self._store.commit(compares, writes)
            except StoreDenied:
                if not self._needs_manager(writes):
                    raise
        changes = {write.key: write.value if isinstance(write, Put) else None for write in writes}
        try:
            outcome = await self._forward(compares, changes)
        except StoreUnavailable:
            self._is_confined = False  # It may have been released meanwhile.
            raise
        self._is_confined = outcome is not None
        return outcome or await self._store.commit(compares, writes)

    def _needs_manager(self, writes: Sequence[Write]) -> bool:
        shared = {write.key for write in writes if not is_own(self._host, write.key)}
        is_hopeless = any(key.startswith(_NEVER_GRANTED) for key in shared - {keys.mesh_host(self._host)})
        has_lease = any(isinstance(write, Put) and write.lease is not None for write in writes)
        return bool(shared) and not is_hopeless and not has_lease


class _Managers:
    """Sends each commit to one manager only, because an unanswered one may have been applied."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._address: str | None = None

    async def commit(
        self, compares: Sequence[Compare], changes: dict[str, bytes | None]
    ) -> Committed | Conflict | None:
        # Agents of unconfined hosts never need these modules.
        from plait.cluster.admission import join_protocol, joining, reaching

        async def ask(address: str, question: join_protocol.AskToCommit) -> join_protocol.CommitOutcome:
            return await joining.ask_manager(self._files, address, question, join_protocol.CommitOutcome)

        async def has_store(address: str) -> bool:
            with suppress(join_protocol.NotAdmitted, OSError):
                return bool(await ask(address, join_protocol.AskToCommit()))
            return False

        managers = self._files.read().managers
        if (address := self._address) not in managers:
            address = await reaching.best(managers, has_store) if len(managers) > 1 else None
        try:
            self._address = address or managers[0]
            answer = await ask(self._address, join_protocol.AskToCommit.of(compares, changes))
        except (join_protocol.NotAdmitted, OSError) as error:
            self._address = None
            raise StoreUnavailable(f"a confined host writes through a manager, but {error}") from None
        if answer.refusal is not None:
            raise NotGranted(*answer.refusal)
        if answer.failed:
            return Conflict(tuple(compares[index] for index in answer.failed))
        return None if answer.revision is None else Committed(answer.revision)
