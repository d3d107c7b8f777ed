"""Servers report the faults of their certificates to the store, because their machine may have no agent.

Rule 1: a report is under its server's lease, so the files of a server that has stopped are no problem.
Rule 2: a fault is reported when two examinations in a row have it, because one may meet a renewal half done.
Rule 3: a server without faults sends no request.
Rule 4: a report that the store denies, as on a confined host, is a file. The doctor and the agent read it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Problem, ProblemReport
from plait.net.disk.files import replace_file
from plait.store import keys
from plait.store.api import LeaseLost, Put, Store, StoreDenied, StoreError
from plait.store.lease import LeaseKeeper

REPORTER = "certificates"
KIND = "certificate of"
"""The kind of the problems' objects, whose names are servers and hosts."""
EVERY_S = 5.0
API_SOCKET = Path("/run/plait-api/api.sock")


def file_beside(socket: Path) -> Path:
    """Return the file for the denied report of the server with this socket."""
    return Path(f"{socket}.problems")


def denied_problems() -> Sequence[Problem]:
    """Return the problems that this host's API may not write to the store."""
    with suppress(OSError, Invalid):
        return decode(ProblemReport, file_beside(API_SOCKET).read_bytes()).problems
    return ()


class Reporter:
    """Keeps the problems that `examine` returns in the store. Several servers may share a `name`."""

    def __init__(
        self,
        store: Store,
        name: str,
        examine: Callable[[], Awaitable[Sequence[Problem]]],
        *,
        file: Path | None = None,
    ) -> None:
        self._file = file
        self._store = store
        self._key = keys.problems(f"{REPORTER}/{name}")
        self._examine = examine
        self._lease = LeaseKeeper(store, 6 * EVERY_S)
        self._before: Sequence[Problem] = ()

    async def run(self) -> None:
        """Run for ever."""
        try:
            while True:
                await asyncio.sleep(EVERY_S)
                with suppress(StoreError):  # The server reports a store that fails by itself.
                    await self.step()
        finally:
            self._keep_in_file(None)

    async def step(self) -> None:
        """Examine once. Raises StoreError."""
        found = await self._examine()
        problems, self._before = tuple(problem for problem in found if problem in self._before), found
        if not problems:
            self._keep_in_file(None)
            await self._lease.release()
            self._lease.forget()
            return
        report = encode(ProblemReport(reporter=REPORTER, problems=problems))
        try:
            await self._keep_in_store(report)
        except StoreDenied:
            self._keep_in_file(report)
        else:
            self._keep_in_file(None)

    def _keep_in_file(self, report: bytes | None) -> None:
        with suppress(OSError):
            if self._file and report:
                replace_file(self._file, report, mode=0o644)
            elif self._file:
                self._file.unlink()

    async def _keep_in_store(self, report: bytes) -> None:
        try:
            await self._lease.renew()
        except LeaseLost:
            self._lease.forget()
        stored = (await self._store.get([self._key])).items.get(self._key)
        if stored is None or stored.value != report:
            await self._store.commit([], [Put(self._key, report, await self._lease.ensure())])
