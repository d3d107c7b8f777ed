"""Values of bolt databases: files of any shape, as the format's writer lays them out, and damaged ones.

podman's own file is read in tests/lab/frontends/test_runtimes.py.
"""

import mmap
import random
import struct
from typing import Any

import pytest

from plait.frontends.podman.bolt import CorruptDatabase, _fnv, keys, read

EMPTY_PAGE = 2


class Written:
    """A file with a tree of buckets, whose shape is left to chance."""

    def __init__(self, buckets: dict[bytes, Any], chance: random.Random) -> None:
        self._chance = chance
        self._pages = [bytes(mmap.PAGESIZE)] * 2
        self._add(leaf([]))
        root = self._tree(buckets)
        # The older one of two transactions is that of an empty file.
        metas = [meta(EMPTY_PAGE, 7), meta(root, 8)]
        chance.shuffle(metas)
        self.file = b"".join([*metas, *self._pages[2:]])

    def _tree(self, buckets: dict[bytes, Any]) -> int:
        """Write a bucket and return the number of its first page."""
        elements = [(key, *self._value(buckets[key])) for key in sorted(buckets)]
        level = [(part[0][0], self._add(leaf(part))) for part in self._parts(elements, 1)]
        while len(level) > 1:
            level = [(part[0][0], self._add(branch(part))) for part in self._parts(level, 2)]
        return level[0][1] if level else EMPTY_PAGE

    def _value(self, value: Any) -> tuple[int, bytes]:
        if isinstance(value, bytes):
            return 0, value
        if self._chance.random() < 0.5 and all(isinstance(each, bytes) for each in value.values()):
            return 1, struct.pack("=QQ", 0, 0) + leaf([(key, 0, value[key]) for key in sorted(value)])
        return 1, struct.pack("=QQ", self._tree(value), 0)

    def _parts(self, whole: list[Any], least: int) -> list[list[Any]]:
        parts = []
        while whole:
            size = self._chance.randint(least, 5)
            parts.append(whole[:size])
            whole = whole[size:]
        return parts

    def _add(self, page: bytes) -> int:
        """A page that is longer than others takes the numbers behind it, too."""
        number = sum(map(len, self._pages)) // mmap.PAGESIZE
        self._pages.append(page + bytes(-len(page) % mmap.PAGESIZE))
        return number


def meta(root: int, transaction: int) -> bytes:
    fields = struct.pack("=4I5Q", 0xED0CDAED, 2, mmap.PAGESIZE, 0, root, 0, 0, 9, transaction)
    page = struct.pack("=QHHI", 0, 4, 0, 0) + fields + struct.pack("=Q", _fnv(fields))
    return page + bytes(mmap.PAGESIZE - len(page))


def leaf(elements: list[tuple[bytes, int, bytes]]) -> bytes:
    heads, data = b"", b""
    for number, (key, flags, value) in enumerate(elements):
        position = 16 * (len(elements) - number) + len(data)
        heads += struct.pack("=IIII", flags, position, len(key), len(value))
        data += key + value
    return struct.pack("=QHHI", 0, 2, len(elements), 0) + heads + data


def branch(elements: list[tuple[bytes, int]]) -> bytes:
    heads, data = b"", b""
    for number, (key, page) in enumerate(elements):
        heads += struct.pack("=IIQ", 16 * (len(elements) - number) + len(data), len(key), page)
        data += key
    return struct.pack("=QHHI", 0, 1, len(elements), 0) + heads + data


def containers(chance: random.Random) -> dict[bytes, Any]:
    return {
        chance.randbytes(chance.randint(1, 8)): {b"config": chance.randbytes(chance.choice((0, 9, 9000)))}
        for _ in range(chance.randint(0, 60))
    }


@pytest.mark.parametrize("seed", range(20))
def test_every_value_is_found_in_a_tree_of_any_shape(seed: int) -> None:
    chance = random.Random(seed)
    expected = containers(chance)
    file = Written({b"ctr": expected, b"version": b"1"}, chance).file
    for id, container in expected.items():
        assert read(file, b"ctr", id, b"config") == container[b"config"]
        assert keys(file, b"ctr", id) == [b"config"]
    assert (sorted(keys(file, b"ctr")), keys(file, b"version")) == (sorted(expected), [])
    assert read(file, b"version") == b"1"
    assert read(file, b"ctr", b"nobody has this", b"config") is None
    assert read(file, b"version", b"no bucket") is None
    assert read(file, b"ctr") is None, "a bucket is no value"


@pytest.mark.parametrize("seed", range(20))
def test_a_damaged_file_is_refused_or_read_and_never_hangs(seed: int) -> None:
    chance = random.Random(seed)
    expected = containers(chance)
    file = bytearray(Written({b"ctr": expected}, chance).file)
    for _ in range(30):
        file[chance.randrange(len(file))] = chance.randrange(256)
    cut = bytes(file[: chance.randrange(len(file))])
    for id in [*expected, b"other"]:
        for damaged in (bytes(file), cut):
            try:
                read(damaged, b"ctr", id, b"config")
                keys(damaged, b"ctr")
            except CorruptDatabase:
                continue


def test_no_database_is_refused() -> None:
    for file in (b"", b"#!/bin/sh\n", bytes(3 * mmap.PAGESIZE)):
        with pytest.raises(CorruptDatabase):
            read(file, b"ctr")
