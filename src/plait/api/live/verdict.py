"""The verdict of health for the web UI, which asks after every change: all clients share one reading."""

import asyncio
from time import monotonic, process_time

import msgspec

from plait.diagnose.problems import ProblemRow, row_of
from plait.diagnose.status import Overview, settled_overview
from plait.model.entities import Problem
from plait.store.api import Store

MAX_AGE_S = 5.0
"""The store's own problems change no revision."""
REST_PER_CPU_S = 4
"""A large store that changes all the time is not read all the time."""


class Verdict(msgspec.Struct, frozen=True):
    """The problems of `plait status`. A project sees its own, and that a host is not well."""

    well: bool
    problems: list[ProblemRow]


class SharedVerdict:
    """Reads the store again only if it may have changed."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._alone = asyncio.Lock()
        self._last: Overview | None = None
        self._revision = 0
        self._read_at = self._rest_s = 0.0

    async def at(self, revision: int, project: str | None) -> Verdict:
        """Return the verdict as a project may see it; None sees everything. Raises Invalid, StoreError."""
        async with self._alone:
            lasts_s = max(self._rest_s, MAX_AGE_S if revision <= self._revision else 0)
            if self._last is None or monotonic() - self._read_at >= lasts_s:
                began_s = process_time()
                self._last, self._revision = await settled_overview(self._store), revision
                took_s = process_time() - began_s
                self._read_at, self._rest_s = monotonic(), REST_PER_CPU_S * took_s if took_s > 0.2 else 0
            problems = self._last.verdict
        seen = (
            problems
            if project is None
            else dict.fromkeys(filter(None, (_visible(each, project) for each in problems)))
        )
        return Verdict(not seen, [row_of(each) for each in seen])


def _visible(problem: Problem, project: str) -> Problem | None:
    """The texts of the cluster's problems have addresses and paths, which a project may not see."""
    if problem.project is not None:
        return problem if problem.project == project else None
    if problem.kind not in ("host", "path"):
        return None
    text = "it is unhealthy: contact the cluster's operator"
    return Problem(kind=problem.kind, name=problem.name, peer=problem.peer, text=text)
