"""A network namespace without a name, which lives only as long as one thread of this process.

The kernel removes it, and the links into it, when the process dies: it can't be left behind.
"""

import asyncio
import ctypes
import os
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from plait.net.namespaces import CLONE_NEWNET

T = TypeVar("T")


class PrivateNamespace:
    """Call `open`, and in the end `close`. Other threads enter it by `path`."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="private namespace")
        self.path = ""

    async def open(self) -> None:
        """Create the namespace. Raises OSError."""
        self.path = await self._run(_leave_host)

    async def socket(self, family: int, kind: int, protocol: int = 0) -> socket.socket:
        """Return a socket in the namespace that does not block. Raises OSError."""
        assert self.path, "the thread is still in the host's namespace"
        made = await self._run(lambda: socket.socket(family, kind, protocol))
        made.setblocking(False)
        return made

    def close(self) -> None:
        """End the thread; the namespace ends with its last socket."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    async def _run(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)


def _leave_host() -> str:
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        number = ctypes.get_errno()
        raise OSError(number, f"no network namespace can be created: {os.strerror(number)}")
    return f"/proc/{os.readlink('/proc/thread-self')}/ns/net"
