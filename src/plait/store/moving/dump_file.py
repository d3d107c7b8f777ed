"""A backup as JSON lines: a header, then one record a line, sorted by key.

    {"plait_dump":1,"store":"<identity>","records":2,"sha256":"…","revision":17}
    {"key":"plait/v1/…","text":"…"}
    {"key":"plait/v1/…","base64":"…"}

The digest covers keys and values, so a change of line ends or of spacing does no harm.
"""

import hashlib
from typing import BinaryIO, Final, Literal, NamedTuple, TypeVar

import msgspec

from plait.model import formats
from plait.runtime.input_file import document_text
from plait.store.api import Put, StoreError
from plait.store.limits import check_commit
from plait.store.moving.records import Records, is_portable

VERSION: Final = 1
_MAX_HEADER_BYTES = 64 << 20
"""The header of a standby copy also has the membership of all hosts."""

T = TypeVar("T")


class Dump(NamedTuple):
    """The portable records of the store that has the identity `store`, as of `revision` (0: unknown)."""

    store: str | None
    records: Records
    revision: int = 0

    def rollback_from(self, earlier: "Dump") -> str | None:
        """Return why this is no later state of the store that `earlier` was taken from; None if it is."""
        if earlier.store not in (None, self.store):
            return "was emptied, restored or replaced"
        if self.revision < earlier.revision:
            return f"has gone back from revision {earlier.revision} to {self.revision}"
        return None


class _Header(msgspec.Struct):
    plait_dump: Literal[1]
    store: str | None = None
    records: int = 0
    sha256: str = ""
    revision: int | msgspec.UnsetType = msgspec.UNSET


class _Line(msgspec.Struct, omit_defaults=True):
    key: str
    text: str = ""
    base64: bytes = b""


def encode(dump: Dump) -> bytes:
    revision = dump.revision or msgspec.UNSET
    header = _Header(VERSION, dump.store, len(dump.records), digest_of(dump.records), revision)
    return msgspec.json.Encoder().encode_lines(
        [header, *(_line(*each) for each in sorted(dump.records.items()))]
    )


def content_of(file: BinaryIO, name: str) -> bytes:
    """Return all bytes of a file whose first line is a dump's. Raises OSError, NewerFormat, StoreError."""
    first = file.readline(_MAX_HEADER_BYTES)
    # In UTF-16, the line may end in half a character.
    _header(document_text(first, "ignore").encode(), name)
    return first + file.read()


def decode(data: bytes, name: str) -> Dump:
    """Return the dump in the file `name`. Raises NewerFormat, and StoreError unless it is whole."""
    first, *rest = document_text(data, "replace").encode().rstrip().split(b"\n")
    header = _header(first, name)
    lines = (_parse(number, line, _Line, name) for number, line in enumerate(rest, 2))
    records = {line.key: line.base64 or line.text.encode() for line in lines}
    if len(records) != header.records:
        raise _refusal(name, f"has {len(records)} of {header.records} records")
    if digest_of(records) != header.sha256:
        raise _refusal(name, "does not match its digest")
    for key, value in records.items():
        if not _can_be_loaded(key, value):
            raise _refusal(name, f"has the foreign record {key[:100]!r}")
    return Dump(header.store, records, header.revision or 0)


def _header(line: bytes, name: str) -> _Header:
    formats.check_json(name, line, field="plait_dump", known=VERSION)
    return _parse(1, line, _Header, name)


def _parse(number: int, line: bytes, kind: type[T], name: str) -> T:
    try:
        return msgspec.json.decode(line, type=kind)
    except (ValueError, RecursionError, msgspec.DecodeError):
        raise _refusal(name, "is not a dump" if number == 1 else f"is damaged in line {number}") from None


def _refusal(name: str, reason: str) -> StoreError:
    return StoreError(f"{name} {reason}", "name a whole file that 'plait store dump' wrote, uncompressed")


def _can_be_loaded(key: str, value: bytes) -> bool:
    try:
        check_commit([], [Put(key, value)])
    except ValueError:
        return False
    return is_portable(key)


def _line(key: str, value: bytes) -> _Line:
    try:
        return _Line(key, text=value.decode())
    except UnicodeDecodeError:
        return _Line(key, base64=value)


def digest_of(records: Records) -> str:
    digest = hashlib.sha256()
    for key, value in sorted(records.items()):
        digest.update(b"%b\0%d\0%b" % (key.encode(), len(value), value))
    return digest.hexdigest()
