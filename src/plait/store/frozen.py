"""A frozen ("sealed") store accepts no writes: it has moved, or is not filled yet (`moving/`).

The seal is written twice in one commit. Agents find it in the store's identity, which fences their commits
anyway. Frontends compare that the key `SEALED` is absent, which costs them no read.
"""

from collections.abc import Sequence

from plait.store import keys
from plait.store.api import ABSENT, Committed, Compare, Conflict, KeyAt, Store, StoreUnavailable, Write

_NO_SEAL = KeyAt(keys.SEALED, ABSENT)


class UnlessFrozen:
    """`store` for a frontend: commits raise StoreUnavailable while it is frozen."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.snapshot, self.snapshots, self.first = store.snapshot, store.snapshots, store.first
        self.get, self.watch, self.close = store.get, store.watch, store.close
        self.grant, self.keep_alive, self.revoke = store.grant, store.keep_alive, store.revoke

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        while True:
            outcome = await self._store.commit([*compares, _NO_SEAL], writes)
            if isinstance(outcome, Committed) or _NO_SEAL not in outcome.failed:
                return outcome
            if seal := await self._seal():
                raise StoreUnavailable(*seal)

    async def problems(self) -> tuple[str, ...]:
        return (*await self._seal(), *await self._store.problems())

    async def _seal(self) -> list[str]:
        return [
            item.value.decode(errors="replace") for item in (await self.get([keys.SEALED])).items.values()
        ]
