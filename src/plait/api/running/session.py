"""The settings of a command that runs for a caller. The store and the agent are always the server's."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, TypeVar

import click

from plait.api.access.tokens import Caller
from plait.api.running.commits import Restricted
from plait.cli.files import File, Files
from plait.cli.remote.protocol import Call
from plait.cli.session import Session
from plait.model.numbers import Space
from plait.store.api import Reader, Store

R = TypeVar("R")


class _SentFiles(Files):
    def get(self, value: str, load: Callable[[str], Sequence[File]]) -> Sequence[File]:
        if not self.named.get(value):
            raise click.UsageError(f"file {value!r} was not sent: add its content to `files`")
        return self.named[value]


class ServedSession(Session):
    """`store` is the caller's view of the server's store. Only `cancel` is for other threads."""

    def __init__(self, server: Session, store: Store, caller: Caller, call: Call) -> None:
        super().__init__()
        self.store = store
        self.project_option = call.project or caller.project or server.project
        self.files = _SentFiles()
        self.files.named.update(call.files)
        self._server = server
        self._caller = caller
        self._columns = call.columns
        self._task: asyncio.Task[Any] | None = None
        self._is_cancelled = False

    @property
    def store_url(self) -> str:
        return self._server.store_url

    @property
    def agent_socket(self) -> str:
        return self._server.agent_socket

    @property
    def vnis(self) -> Space:
        return self._server.vnis

    @property
    def width(self) -> int | None:
        return self._columns

    @property
    def doubts_project(self) -> bool:
        return self._caller.project is None and not self.is_json

    @property
    def can_ask(self) -> bool:
        return False

    def open_store(self) -> Store:
        return self.store

    def rehearsal(self, store: Store) -> Store:
        return store if self._caller.project is None else Restricted(store, self._caller.project, self.vnis)

    def read(self, work: Callable[[Reader], Coroutine[Any, Any, R]]) -> R:
        return self.run(lambda intent: work(intent.store))

    def wait(self, work: Coroutine[Any, Any, R]) -> R:
        async def until_cancelled() -> R:
            self._task = asyncio.current_task()
            if self._is_cancelled:
                work.close()
                raise asyncio.CancelledError
            return await work

        return asyncio.run(until_cancelled())

    def cancel(self) -> None:
        """End the command as Ctrl-C would: it rolls back its unfinished work."""
        self._is_cancelled = True
        if (task := self._task) is not None:
            with suppress(RuntimeError):  # Its loop has ended.
                task.get_loop().call_soon_threadsafe(task.cancel)
