"""Reading a value in a bolt database, the file format of many Go programs. Pure.

    two meta pages --the newest valid one--> root bucket
    a bucket: a B+ tree, branch pages --> leaf pages --> values, some of which are buckets again

Source: github.com/etcd-io/bbolt, internal/common: meta.go, page.go, bucket.go.
"""

import mmap
import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import reduce

_HEADER = struct.Struct("=QHHI")  # page number, flags, elements, further pages that belong to it
_BRANCH = struct.Struct("=IIQ")  # position from here, size of the key, page number
_LEAF = struct.Struct("=IIII")  # flags, position from here, size of the key, size of the value
_META = struct.Struct("=4I5Q")  # magic, version, page size, flags, root (2), free list, pages, transaction
_ROOT_AT = 16
_CHECKSUM = struct.Struct("=Q")
_BUCKET = struct.Struct("=QQ")  # page number, or 0 if its only page follows; a counter

_MAGIC = 0xED0CDAED
_IS_LEAF = 0x02
_IS_BUCKET = 0x01
_MAX_DEPTH = 32


class CorruptDatabase(ValueError):
    """No bolt database, or a damaged one."""


def read(file: bytes | mmap.mmap, *path: bytes) -> bytes | None:
    """Return the value at a path of buckets and a key; None if there is none. Raises Damaged."""
    with _pages(file) as data:
        entry = _at(data, path)
        return None if entry is None or entry[0] else entry[1]


def keys(file: bytes | mmap.mmap, *path: bytes) -> list[bytes]:
    """Return the keys of the bucket at a path; none if there is no such bucket. Raises CorruptDatabase."""
    with _pages(file) as data:
        entry = _at(data, path)
        return list(_keys(data, _root(data)[0], entry[1])) if entry and entry[0] else []


@contextmanager
def _pages(file: bytes | mmap.mmap) -> Iterator[memoryview]:
    with memoryview(file) as data:
        try:
            yield data
        except struct.error:
            raise CorruptDatabase("a page is cut off") from None


def _at(data: memoryview, path: Iterable[bytes]) -> tuple[bool, bytes] | None:
    """As `_find`, for a path from the root bucket."""
    page_size, root = _root(data)
    entry: tuple[bool, bytes] | None = True, root
    for name in path:
        entry = _find(data, page_size, entry[1], name) if entry and entry[0] else None
    return entry


def _keys(data: memoryview, page_size: int, bucket: bytes) -> Iterator[bytes]:
    waiting, seen = [_BUCKET.unpack_from(bucket)[0]], set()
    while waiting:
        if (number := waiting.pop()) in seen:
            raise CorruptDatabase("its pages form a loop")
        seen.add(number)
        source, start = (data, number * page_size) if number else (memoryview(bucket), _BUCKET.size)
        _, flags, count, _ = _HEADER.unpack_from(source, min(start, len(source)))
        for at in range(start + _HEADER.size, start + _HEADER.size + count * _LEAF.size, _LEAF.size):
            if flags & _IS_LEAF:
                _, position, key_size, _ = _LEAF.unpack_from(source, at)
                yield bytes(source[at + position : at + position + min(key_size, page_size)])
            else:
                waiting.append(_BRANCH.unpack_from(source, at)[2])


def _root(data: memoryview) -> tuple[int, bytes]:
    """Return the database page size and the root bucket of the last transaction that was written whole."""
    newest, root = -1, None
    for at in (_HEADER.size, mmap.PAGESIZE + _HEADER.size):
        meta = bytes(data[at : at + _META.size])
        magic, _, page_size, *_, transaction = _META.unpack(meta)
        (checksum,) = _CHECKSUM.unpack_from(data, at + _META.size)
        if magic == _MAGIC and checksum == _fnv(meta) and transaction > newest:
            newest, root = transaction, (page_size, meta[_ROOT_AT : _ROOT_AT + _BUCKET.size])
    if root is None:
        raise CorruptDatabase("it is no bolt database")
    return root


def _find(data: memoryview, page_size: int, bucket: bytes, key: bytes) -> tuple[bool, bytes] | None:
    """Return whether a key's value is a bucket, and the value."""
    root, _ = _BUCKET.unpack_from(bucket)
    page = data[root * page_size :] if root else memoryview(bucket)[_BUCKET.size :]
    for _ in range(_MAX_DEPTH):
        _, flags, count, _ = _HEADER.unpack_from(page)
        if flags & _IS_LEAF:
            return _in_leaf(page, count, key)
        page = data[_child(page, count, key) * page_size :]
    raise CorruptDatabase("its pages form a loop")


def _in_leaf(page: memoryview, count: int, key: bytes) -> tuple[bool, bytes] | None:
    for at in range(_HEADER.size, _HEADER.size + count * _LEAF.size, _LEAF.size):
        flags, position, key_size, size = _LEAF.unpack_from(page, at)
        value = at + position + key_size
        if page[at + position : value] == key:
            return bool(flags & _IS_BUCKET), bytes(page[value : value + size])
    return None


def _child(page: memoryview, count: int, key: bytes) -> int:
    """Return the last page whose keys begin at `key` or before it."""
    child = 0
    for at in range(_HEADER.size, _HEADER.size + count * _BRANCH.size, _BRANCH.size):
        position, key_size, number = _BRANCH.unpack_from(page, at)
        if child and bytes(page[at + position : at + position + key_size]) > key:
            break
        child = number
    return int(child)


def _fnv(data: bytes) -> int:
    """FNV-1a of 64 bits."""
    return reduce(lambda sum, byte: (sum ^ byte) * 0x100000001B3 % (1 << 64), data, 0xCBF29CE484222325)
