"""Commands while the store is unreachable: questions are answered from the view of this host's agent.

Rule 1: the store is asked first. The agent is asked only if the store fails, or gives no first answer.
Rule 2: an answer from the agent has a warning, and never the exit code 0, because it may lack objects.
Rule 3: all other commands are refused. An export or a plan of a part would delete the rest when applied.
"""

import asyncio
import time
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar

from plait.intent.errors import IntentError, NotFound, counted
from plait.model.messages import Message
from plait.operations.operation import Operation
from plait.operations.results import Result
from plait.runtime.tasks import closed_after, until_one_ends
from plait.store import keys
from plait.store.api import Snapshot, Store, StoreDenied, StoreError, StoreUnavailable
from plait.store.open import open_store, without_password

if TYPE_CHECKING:
    from plait.cli.session import Session
    from plait.diagnose.agent_view import AgentView

FROM_AGENT = 5
"""The exit code of an answer from the agent; `plait status` keeps its own."""
PATIENCE_S = 1.0
"""How long the store's first answer may take while the agent can't reach the store either."""
BRIEF_S = 3.0
"""A shorter outage may be an election, for which a command waits."""
_TIMEOUT_S = 10.0

_QUESTIONS = ("status", "cluster status", "why", "who", "connections")
_IN_VIEWS = (
    *("network", "subnet", "port", "router", "router peer", "group", "rule", "addresses", "service"),
    *("floating", "published", "host", "project", "chain", "mirror"),
)
"""The subjects whose `list` and `show` a view can answer."""

R = TypeVar("R")


class ImpatientStore:
    """`store`, whose first reads fail early if the agent knows of an outage. Commits are never cut short."""

    def __init__(self, store: Store, session: "Session") -> None:
        self._store = store
        self._session = session
        self._has_answered = False
        self.commit, self.watch, self.close = store.commit, store.watch, store.close
        self.grant, self.keep_alive, self.revoke = store.grant, store.keep_alive, store.revoke
        self.problems = store.problems

    async def snapshot(self, prefix: str) -> Snapshot:
        return await self._read(self._store.snapshot(prefix))

    async def snapshots(self, prefixes: Sequence[str]) -> list[Snapshot]:
        return await self._read(self._store.snapshots(prefixes))

    async def first(self, prefix: str, count: int) -> Snapshot:
        return await self._read(self._store.first(prefix, count))

    async def get(self, keys: Sequence[str]) -> Snapshot:
        return await self._read(self._store.get(keys))

    async def _read(self, request: Coroutine[Any, Any, R]) -> R:
        if self._has_answered:
            return await request
        answers: list[R] = []

        async def read() -> None:
            answers.append(await request)
            self._has_answered = True

        await until_one_ends(read(), self._fail_in_outage())
        return answers[0]

    async def _fail_in_outage(self) -> None:
        while True:
            await asyncio.sleep(PATIENCE_S)
            view = await _ask(self._session)
            if view is not None and not self._has_answered and time.time() - view.since >= BRIEF_S:
                raise StoreUnavailable(view.reason)


async def answer(
    session: "Session", operation: Operation, values: Mapping[str, Any], error: StoreError
) -> Result[Any]:
    """Return the result of an operation that has failed with `error`, from the agent; else raise an error."""
    from msgspec.structs import replace

    from plait.diagnose.agent_view import REJOIN, REMOVED, ViewStore
    from plait.intent import Intent

    subject, _, verb = operation.path.rpartition(" ")
    is_question = operation.path in _QUESTIONS or (subject in _IN_VIEWS and verb in ("list", "show"))
    if isinstance(error, StoreDenied) and not await _is_removed(session.store_url):
        raise error
    view = await _ask(session, probe=True, records=is_question)
    if isinstance(error, StoreDenied):
        if view is None or not is_question:
            raise StoreDenied(REMOVED, REJOIN)
        view = replace(view, reason=REMOVED)
    if view is None:
        raise error
    cause = Message.quoting(error).problem
    view = view.after_failure(cause)
    if not is_question:
        raise StoreUnavailable(
            f"'plait {operation.path}' needs the store, but {cause}; {view.outage}", view.remedy
        )
    store = ViewStore(view)
    session.agent_view, session.intent = view, Intent(store, project=session.project)
    if operation.path == "status":
        return await operation.work(session, **values)
    for line in (view.warning, *view.caveats()):
        session.remark(f"plait: warning: {line}")
    try:
        result = await operation.work(session, **values)
    except NotFound as missing:
        way_out = "it may exist elsewhere, so ask on a host that uses it"
        raise IntentError(f"in the view of {view.host}, {missing.problem}", way_out) from None
    if store.missed_groups:
        groups = counted(len(store.missed_groups), "security group")
        lack = f"{view.host} lacks the rules of {groups} of other hosts"
        if operation.path != "who":
            raise IntentError(lack, "run 'plait who PORT' on the destination's host")
        session.remark(f"plait: warning: {lack}, which may deny some of this")
    return result._replace(code=FROM_AGENT)


async def _is_removed(url: str) -> bool:
    """Whether the store of this host's cluster denies it a read, which it grants to every member."""
    from plait.cluster.files import of_store

    if of_store(url) is None:
        return False
    try:
        async with closed_after(open_store(url)) as store:
            await store.get([keys.SETTINGS])
    except StoreError as error:
        return isinstance(error, StoreDenied)
    return False


async def _ask(session: "Session", **request: bool) -> "AgentView | None":
    """Return the view of the agent here, if it follows the session's store and can't reach it."""
    from msgspec import ValidationError, convert

    from plait.agent.api.calls import CallFailed
    from plait.diagnose.agent_view import CALL, AgentView

    with suppress(CallFailed, ValidationError):
        url = without_password(session.store_url)
        return convert(await session.call(CALL, timeout_s=_TIMEOUT_S, store=url, **request), AgentView)
    return None
