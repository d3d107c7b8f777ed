"""A table by RAMCloud's C library (`CRamCloud.h`). Its makers' binding needs Python 2."""

import ctypes
import struct
from ctypes import byref, c_uint16, c_uint32, c_uint64, c_void_p

LIBRARY = "libramcloud.so"

_OK, _NO_TABLE, _ABSENT, _EXISTS, _WRONG_VERSION = 0, 2, 3, 4, 5
_MAX_VALUE_BYTES = 1 << 20
_RULES = struct.Struct("=Q????")
"""`RejectRules`: a version, and whether to reject an object that is absent, present, no newer, different."""
_UNLESS_PRESENT = _RULES.pack(0, False, True, False, False)

REPLACED = "its data was removed or replaced"


class Failed(Exception):
    """A call has failed, and may have had its effect."""


class Table:
    """A table on one master, created if it is missing. Raises OSError without the library.

    Calls raise Failed, or block for as long as the cluster does not answer. Only one thread may make them.
    """

    def __init__(self, locator: str, cluster: str, name: str) -> None:
        self._library = ctypes.CDLL(LIBRARY)
        self._client, self._id = c_void_p(), c_uint64()
        self._buffer = ctypes.create_string_buffer(_MAX_VALUE_BYTES)
        _check(self._library.rc_connect(locator.encode(), cluster.encode(), byref(self._client)))
        while _check(self._library.rc_getTableId(self._client, name.encode(), byref(self._id)), _NO_TABLE):
            _check(self._library.rc_createTable(self._client, name.encode(), c_uint32(1)))

    def read(self, key: str) -> tuple[bytes, int]:
        """Return a value that the backups have, and its version; 0 if it is absent."""
        version, length = c_uint64(), c_uint32()
        into = self._buffer, c_uint32(_MAX_VALUE_BYTES), byref(length)
        if _check(self._library.rc_read(*self._object(key), None, byref(version), *into), _ABSENT):
            return b"", 0
        return ctypes.string_at(self._buffer, min(length.value, _MAX_VALUE_BYTES)), version.value

    def write(self, key: str, value: bytes, version: int | None = None) -> bool:
        """Write a value, exactly once; False if a `version` is given, and `read` would return another."""
        rules = None
        if version is not None:
            rules = _RULES.pack(version, True, False, False, True) if version else _UNLESS_PRESENT
        status = self._library.rc_write(*self._object(key), value, c_uint32(len(value)), rules, None)
        return _check(status, _ABSENT, _EXISTS, _WRONG_VERSION) == _OK

    def remove(self, key: str) -> None:
        _check(self._library.rc_remove(*self._object(key), None, None), _ABSENT)

    def _object(self, key: str) -> tuple[object, ...]:
        return self._client, self._id, key.encode("ascii"), c_uint16(len(key))


def _check(status: int, *expected: int) -> int:
    if status not in (_OK, *expected):
        raise Failed(REPLACED if status == _NO_TABLE else f"it answers with status {status} of its Status.h")
    return status
