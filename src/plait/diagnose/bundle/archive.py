"""A bundle's file: a zip archive of JSON documents and texts.

    bundle.json        when and where it was created, and the parts that are missing
    store.json         the store's records at one revision
    agent/<call>.json  the answers of that host's agent
    host/…             the output of commands there

Rule 1: an archive is untrusted. Members are read by their known names, into memory, up to a bound, and must
have their declared form. Nothing is extracted or run.
"""

import os
import stat
import struct
import zipfile
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn, TypeVar

import msgspec

from plait.model import formats
from plait.model.messages import Message
from plait.store.api import Compare, Notice, Revision, Store, StoreError, Write
from plait.store.memory import MemoryStore

T = TypeVar("T")

FORMAT = 1
HEADER, STORE = "bundle.json", "store.json"
MAX_BYTES = 256 << 20
"""Bound for the file, and for each member once it is unpacked."""

_DAMAGE = (zipfile.BadZipFile, zlib.error, struct.error, EOFError, ValueError, OverflowError, RuntimeError)
"""RuntimeError: a member is encrypted, has an unknown version, or is nested too deeply."""


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """`made_at` is in UTC. `missing`: members by name, with the reason."""

    plait_bundle: int
    version: str = ""
    made_at: str = ""
    machine: str = ""
    missing: dict[str, str] = {}


class StoreCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A store's records, `problems` and `notices`. `left_out`: the number of its other records, by kind."""

    revision: int
    records: dict[str, str]
    problems: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    left_out: dict[str, int] = {}


def of_agent(call: str) -> str:
    """Return the member that has the agent's answer to a call."""
    return f"agent/{call}.json"


def write(path: Path, members: Mapping[str, bytes]) -> None:
    """Write a new archive that only its owner may read, or none. Raises OSError."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with open(descriptor, "wb") as file, zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, content in members.items():
                archive.writestr(name, content)
    except BaseException:
        path.unlink()
        raise


def read(path: Path, name: str, kind: type[T]) -> T | None:
    """Return a member; None if the archive lacks it. Raises StoreError."""

    def refusal(reason: str) -> StoreError:
        return StoreError(f"{path} {reason}", "name a whole file that 'plait bundle' wrote")

    try:
        status = path.stat()
        if not stat.S_ISREG(status.st_mode) or status.st_size > MAX_BYTES:
            raise refusal(f"is no file of at most {MAX_BYTES >> 20} MiB")
        with zipfile.ZipFile(path) as archive:
            if name not in archive.namelist():
                return None
            member = archive.getinfo(name)
            # Other methods unpack without a bound.
            if member.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
                raise refusal(f"has {name} in an unknown compression")
            if member.file_size > MAX_BYTES:
                raise refusal(f"has more than {MAX_BYTES >> 20} MiB in {name}")
            with archive.open(member) as file:
                content = file.read(member.file_size)
        if name == HEADER:
            formats.check_json(path, content, field="plait_bundle", known=FORMAT)
        return msgspec.json.decode(content, type=kind)
    except formats.NewerFormat as error:
        raise StoreError(Message.quoting(error)) from None
    except OSError as error:
        raise refusal(f"can't be read ({error.strerror})") from None
    except (msgspec.DecodeError, *_DAMAGE):
        raise refusal("is no bundle" if name == HEADER else f"is damaged in {name}") from None


def read_header(path: Path) -> Header:
    """Raises StoreError unless the file is a bundle that this version can read."""
    header = read(path, HEADER, Header)
    if header is None or header.plait_bundle != FORMAT:
        raise StoreError(f"{path} is no bundle", "name a file that 'plait bundle' wrote")
    return header


class Recording:
    """The bundle at `path`. All methods raise StoreError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.header = read_header(path)

    def store(self) -> Store:
        """Return the store as it was; it takes no writes."""
        stored = read(self.path, STORE, StoreCopy)
        if stored is None:
            raise StoreError(self._explain_missing(STORE))
        return _RecordedStore(stored)

    def answer(self, call: str) -> dict[str, Any] | None:
        """Return the agent's answer to a call; None if the bundle has none."""
        return read(self.path, of_agent(call), dict[str, Any])

    def lack_of_answer(self, call: str) -> str:
        """Return why the bundle has no answer to a call."""
        return self._explain_missing(of_agent(call))

    def _explain_missing(self, member: str) -> str:
        reason = self.header.missing.get(member)
        return f"the bundle has no {member}" + (f" (when it was created: {reason[:500]})" if reason else "")


class _RecordedStore(MemoryStore):
    def __init__(self, stored: StoreCopy) -> None:
        super().__init__()
        self._problems = (*stored.problems, *map(Notice, stored.notices))
        revision = Revision(max(1, stored.revision))
        self._contents.restore(
            revision, ((key, text.encode(), revision, None) for key, text in stored.records.items())
        )

    async def problems(self) -> tuple[str, ...]:
        return self._problems

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> NoReturn:
        _refuse_change()

    async def grant(self, ttl_s: float) -> NoReturn:
        _refuse_change()


def _refuse_change() -> NoReturn:
    raise StoreError("a bundle can't be changed, and has no hosts to ask", "run this in its cluster")
