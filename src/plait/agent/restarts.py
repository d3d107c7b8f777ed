"""The recent failures of an agent that systemd restarts, so that a crash loop is a fault between its crashes.

Rule 1: a run is recorded as failed when it begins, because a killed process records nothing.
Rule 2: a clean stop removes the record. The file is beside the agent's socket, so a boot removes it, too.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from time import monotonic

import msgspec

from plait.agent.faults import MAX_TEXT, Faults
from plait.agent.options.config import Config
from plait.agent.supervision import error_text
from plait.model import formats
from plait.model.health import fault_kinds
from plait.model.messages import abridged
from plait.net.disk.files import read_secret, write_secret

REPEATED = 3
WITHIN_S = 300.0
"""So many restarts within this time are a fault."""
KILLED = "a signal, as from systemd's watchdog or for a lack of memory"


class _Record(msgspec.Struct, frozen=True):
    """`restarts`: their monotonic times. `error`: the end of the last run."""

    restarts: tuple[float, ...]
    error: str


def last_error(config: Config) -> str:
    """Return the error with which the agent has ended; "" after a clean stop, and after a boot."""
    record = _read(_file_of(config))
    return "" if record is None else record.error


class Restarts:
    """The restarts that have led to this run."""

    def __init__(self, config: Config) -> None:
        self._file = _file_of(config)
        self._before = _read(self._file)
        now = monotonic()
        restarts = () if self._before is None else (*self._before.restarts, now)
        self._restarts = tuple(at for at in restarts if 0 <= now - at < WITHIN_S)

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record how the block ends, in which the agent runs."""
        self._write(KILLED)
        try:
            yield
        except Exception as error:
            self._write(abridged(error_text(error), MAX_TEXT))
            raise
        with suppress(OSError):
            self._file.unlink()

    async def report(self, faults: Faults) -> None:
        """Set the fault, and return when the restarts are not recent any more."""
        if self._before is None or len(self._restarts) < REPEATED:
            return
        fault = fault_kinds.REPEATED_RESTARTS(times=len(self._restarts), error=self._before.error)
        faults.set("restarts", fault)
        await asyncio.sleep(self._restarts[-REPEATED] + WITHIN_S - monotonic())
        faults.clear("restarts")

    def _write(self, error: str) -> None:
        with suppress(OSError):  # The agent reports a folder in which it can't create its socket.
            write_secret(self._file, formats.encode(_Record(self._restarts, error)))


def _file_of(config: Config) -> Path:
    return config.socket.with_name(f"{config.socket.stem}.restarts")


def _read(file: Path) -> _Record | None:
    try:
        return formats.decode(_Record, read_secret(file) or b"", file)
    except formats.NewerFormat as error:
        return _Record((), str(error))
    except msgspec.DecodeError:
        return None
