"""A project in memory that files are applied to."""

import json
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from tests.unit.manifest.worlds import HOSTS, Document

from plait.intent import Intent
from plait.manifest.applying import Applier
from plait.manifest.kinds.objects import Entities
from plait.manifest.kinds.project import StoredProject
from plait.manifest.plan.changes import Report
from plait.manifest.plan.desired import Prune
from plait.manifest.text import reading, writing
from plait.store.api import Committed, Compare, Conflict, Write
from plait.store.memory import MemoryStore


class WatchedStore(MemoryStore):
    """A store that calls `before_commit`, which may look at it, write to it, or fail."""

    before_commit: Callable[[], Awaitable[Any]] | None = None

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        hook, self.before_commit = self.before_commit, None
        if hook is not None:
            await hook()
        self.before_commit = hook
        return await super().commit(compares, writes)


async def project(file: Document | str = "{}") -> Intent:
    intent = Intent(WatchedStore())
    for host in HOSTS:
        await intent.hosts.create(host)
    await apply(intent, file, name="base.yaml")
    return intent


async def apply(
    intent: Intent,
    file: Document | str,
    *,
    prune: bool = False,
    lists: bool = False,
    force: bool = False,
    name: str = "net.yaml",
) -> Report:
    text = file if isinstance(file, str) else json.dumps(file, indent=1)
    statements = reading.read([(name, text)], intent.project)
    extent = Prune.PROJECT if prune else Prune.LISTS if lists else Prune.NOTHING
    return await Applier(intent, statements, prune=extent).apply(force=force)


async def export(intent: Intent) -> Document:
    return writing.document(StoredProject(await Entities.read(intent.store, intent.project)).exported())


async def revision(intent: Intent) -> int:
    return (await intent.store.snapshot("")).revision
