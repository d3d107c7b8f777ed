"""Start a resolver process if none answers. A socket has one at a time, whichever agent started it.

the one that this agent started lives --> it still starts, on a busy host: wait for it
another one lives                     --> it ends, or hangs: see that it is gone, then start one
none lives                            --> start one
"""

import asyncio
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING

import structlog

from plait.features.dns.paths import pid_file_of
from plait.net.processes import programs, reexec
from plait.net.processes.process_id import ProcessId
from plait.runtime.threads import to_its_end

if TYPE_CHECKING:
    from plait.agent.options.config import Config

log = structlog.get_logger("plait.names")

PATIENCE_S = 20.0
"""The time after which a slow start is reported as a problem. The process keeps running."""
ENDS_WITHIN_S = 5.0


class NoResolver(Exception):
    """No resolver answers; the message has the reason."""


class ResolverLauncher:
    """The launcher of the resolver process. `command` starts a resolver that listens at `socket`."""

    def __init__(
        self,
        socket: Path,
        command: Sequence[str],
        *,
        patience_s: float = PATIENCE_S,
        ends_within_s: float = ENDS_WITHIN_S,
    ) -> None:
        self._socket = socket
        self._command = command
        self._patience_s = patience_s
        self._ends_within_s = ends_within_s
        self._child: programs.Child | None = None
        self._started_at = 0.0

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the resolver that starts. Raises NoResolver, OSError; then call again to wait on."""
        if self._child is None or self._child.poll() is not None:
            await end_process(self._socket, self._ends_within_s)
            await to_its_end(self._start)
        assert self._child is not None
        return await self._started(self._child)

    async def renew(self) -> None:
        """Have the resolver of a previous agent load the code that was updated."""
        await to_its_end(lambda: reexec.renew(pid_file_of(self._socket)))

    def process(self) -> ProcessId | None:
        """Return the resolver, also one that still starts."""
        if (child := self._child) is not None and child.returncode is None:
            return ProcessId.of(child.pid)
        return ProcessId.read(pid_file_of(self._socket))

    def reap(self) -> None:
        """Reap a child that has exited."""
        if self._child is not None:
            self._child.poll()

    def _start(self) -> None:
        self._child = programs.launch(*self._command)
        self._started_at = monotonic()
        log.info("resolver started", pid=self._child.pid)

    async def _started(self, child: programs.Child) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        until = monotonic() + self._patience_s
        while child.poll() is None:
            with suppress(FileNotFoundError, ConnectionRefusedError):
                return await asyncio.open_unix_connection(self._socket)
            age_s = monotonic() - self._started_at
            if monotonic() > until:
                raise NoResolver(
                    f"the new process {child.pid} does not answer after {age_s:.0f} s, waiting for it: is "
                    "this host overloaded?"
                )
            await asyncio.sleep(0.02)
        raise NoResolver(f"the new process exited with status {child.returncode}: see its log")


def socket_of(config: "Config") -> Path:
    """Return the path of the resolver's socket, which is beside the agent's own."""
    return config.socket.with_name(f"{config.socket.stem}.resolver.sock")


async def end_process(socket: Path, within_s: float = ENDS_WITHIN_S) -> None:
    """Stop a resolver that no longer answers, because it would keep the socket and the ports."""
    if (process := ProcessId.read(pid_file_of(socket))) is None:
        return
    if not await to_its_end(lambda: process.wait_gone(within_s)):
        log.warning("resolver does not end, killing it", pid=process.pid)
        process.signal(signal.SIGKILL)
        await to_its_end(lambda: process.wait_gone(within_s))
