"""The database under test, and its clients."""

import sys
from asyncio.subprocess import PIPE, Process, create_subprocess_exec

from plait.runtime.own_modules import environment
from plait.store.api import Committed, Driver, Put, Revision, Store
from plait.store.open import open_store


class Engine:
    """The clients of one test; `close` ends them all."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._stores: list[Driver] = []
        self._processes: list[Process] = []

    def open(self) -> Driver:
        """Return one more client of the same data; a store in memory has only one."""
        if self.url != "memory:" or not self._stores:
            self._stores.append(open_store(self.url))
        return self._stores[-1]

    async def run(self, program: str, *arguments: str) -> Process:
        """Start a client from `programs/`."""
        command = (sys.executable, "-m", f"{__package__}.programs.{program}", self.url, *arguments)
        self._processes.append(await create_subprocess_exec(*command, stdout=PIPE, env=environment()))
        return self._processes[-1]

    async def close(self) -> None:
        for process in self._processes:
            if process.returncode is None:
                process.kill()
            await process.communicate()
        for store in self._stores:
            await store.close()


async def put(store: Store, key: str, value: bytes = b"v") -> Revision:
    """Write one key, and return the commit's revision."""
    committed = await store.commit([], [Put(key, value)])
    assert isinstance(committed, Committed)
    return committed.revision
