"""The file from which a restarted switch gets its flows without an agent: a journal on a tmpfs.

    file    length of the whole frames (8) · frame with the `Header` · frames with `Entries`
    frame   length (4) · MessagePack

Rule 1: a file counts whole or not at all. An earlier part of the journal could have a rule that was removed.
Rule 2: the switch's unit reads only below /run, so no flow outlives a boot. The boot's id can't prove that:
on a host that is a container, the agent's sandbox shows another one.
Rule 3: one process at a time fills an empty switch: the one that holds the file's lock.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from struct import Struct
from struct import error as StructError  # noqa: N812 - a class of that name
from typing import IO

import msgspec

from plait.flows.flow import Group, Meter
from plait.model import formats
from plait.model.messages import PlaitError
from plait.net.disk.files import replace_file

SUFFIX = ".flows"
FORMAT = 1

_TOTAL = Struct("!Q")
_LENGTH = Struct("!I")


class FlowsUnusable(PlaitError):
    """The saved flows can't be loaded."""


class Header(msgspec.Struct, frozen=True):
    """`openflow`: the bridge's connection. `rundir`: the folder of the switch's control socket."""

    format: int
    openflow: str
    rundir: str


class SavedFlow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`port`: the id of the port that it serves, if any."""

    instructions: bytes
    cookie: int
    port: str


class Entries(msgspec.Struct):
    """Flows by their keys, and groups and meters by their ids. None removes an entry.

    `places`: the device and the OpenFlow number of each local port. `commands`: those of ovs-appctl(8) that
    the flows rely on; None leaves them as they are.
    """

    flows: dict[bytes, SavedFlow | None] = {}
    groups: dict[int, Group | None] = {}
    meters: dict[int, Meter | None] = {}
    places: dict[str, tuple[str, int] | None] = {}
    commands: list[tuple[str, ...]] | None = None


def file_of(socket: Path, bridge: str) -> Path:
    """Return the file of a bridge, which is beside its agent's socket."""
    return socket.with_name(bridge + SUFFIX)


def try_lock(file: Path) -> IO[bytes] | None:
    """Return the file's lock, which lasts until it is closed; None if it is taken. Raises OSError."""
    lock = file.with_name(file.name + ".lock").open("ab")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        lock.close()
        return None
    return lock


class Journal:
    """Replaces the file by one with all `entries`, and appends to that. Raises OSError."""

    def __init__(self, file: Path, header: Header, entries: Entries) -> None:
        frames = _frame(header) + _frame(entries)
        self.size = _TOTAL.size + len(frames)
        replace_file(file, _TOTAL.pack(self.size) + frames, mode=0o600)
        self._descriptor = os.open(file, os.O_WRONLY | os.O_CLOEXEC)

    def append(self, entries: Entries) -> None:
        """Add changes, which count once the length includes them. Raises OSError."""
        frame = memoryview(_frame(entries))
        while frame:
            written = os.pwrite(self._descriptor, frame, self.size)
            frame, self.size = frame[written:], self.size + written
        os.pwrite(self._descriptor, _TOTAL.pack(self.size), 0)

    def close(self) -> None:
        with suppress(OSError):
            os.close(self._descriptor)


def read(file: Path) -> tuple[Header, Entries]:
    """Return the header, and the entries after all changes. Raises FlowsUnusable, OSError."""
    try:
        first, *others = _frames(file.read_bytes())
        header, entries = msgspec.msgpack.decode(first, type=Header), Entries()
        formats.check(file, header.format, known=FORMAT)
        for frame in others:
            changes = msgspec.msgpack.decode(frame, type=Entries)
            entries.flows |= changes.flows
            entries.groups |= changes.groups
            entries.meters |= changes.meters
            entries.places |= changes.places
            entries.commands = entries.commands if changes.commands is None else changes.commands
    except formats.NewerFormat as error:
        raise FlowsUnusable(error) from None
    except (StructError, ValueError, msgspec.DecodeError):
        raise FlowsUnusable(f"{file} is damaged", "start the agent") from None
    return header, entries


def _frame(content: Header | Entries) -> bytes:
    payload = msgspec.msgpack.encode(content)
    return _LENGTH.pack(len(payload)) + payload


def _frames(data: bytes) -> Iterator[memoryview]:
    (total,), offset = _TOTAL.unpack_from(data), _TOTAL.size
    if total > len(data):
        raise ValueError("the file is cut short")
    while offset < total:
        (length,), start = _LENGTH.unpack_from(data, offset), offset + _LENGTH.size
        offset = start + length
        yield memoryview(data)[start:offset]
