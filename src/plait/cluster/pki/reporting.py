"""Servers report the faults of their certificates to the store, because their machine may have no agent.

Rule 1: a report is under its server's lease, so the files of a server that has stopped are no problem.
Rule 2: a fault is reported when two examinations in a row have it, because one may meet a renewal half done.
Rule 3: a server without faults sends no request.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from plait.model.codec import encode
from plait.model.entities import Problem, ProblemReport
from plait.store import keys
from plait.store.api import LeaseLost, Put, Store, StoreError
from plait.store.lease import LeaseKeeper

REPORTER = "certificates"
KIND = "certificate of"
"""The kind of the problems' objects, whose names are servers and hosts."""
EVERY_S = 5.0


class Reporter:
    """Keeps the problems that `examine` returns in the store. Several servers may share a `name`."""

    def __init__(self, store: Store, name: str, examine: Callable[[], Awaitable[Sequence[Problem]]]) -> None:
        self._store = store
        self._key = keys.problems(f"{REPORTER}/{name}")
        self._examine = examine
        self._lease = LeaseKeeper(store, 6 * EVERY_S)
        self._before: Sequence[Problem] = ()

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await asyncio.sleep(EVERY_S)
            with suppress(StoreError):  # The server reports a store that fails by itself.
                await self.step()

    async def step(self) -> None:
        """Examine once. Raises StoreError."""
        found = await self._examine()
        problems, self._before = tuple(problem for problem in found if problem in self._before), found
        if not problems:
            await self._lease.release()
            self._lease.forget()
            return
        try:
            await self._lease.renew()
        except LeaseLost:
            self._lease.forget()
        report = encode(ProblemReport(reporter=REPORTER, problems=problems))
        stored = (await self._store.get([self._key])).items.get(self._key)
        if stored is None or stored.value != report:
            await self._store.commit([], [Put(self._key, report, await self._lease.ensure())])
