"""Load eBPF programs, attach them to devices, and use their maps: by libbpf, which iproute2 depends on.

Source: libbpf.h and bpf.h of libbpf 1.0; tc-bpf(8).
"""

import ctypes
import errno
import os
from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

LIBRARY = "libbpf.so.1"
OBJECT = Path(__file__).with_name("fastpath.bpf.o")
_REPLACE = 1  # BPF_TC_F_REPLACE
_ANY_ALIGNMENT = 2  # BPF_F_ANY_ALIGNMENT
_MAPS_MAX = 64
_BATCH = 256
PRIORITY, _HANDLE = 0x504C, 1
"""They identify our filter on a device. Other programs' filters keep theirs, and run before ours."""


class Direction(IntEnum):
    """Where on a device a program sits."""

    INGRESS = 1
    EGRESS = 2


class ProgramSubset(NamedTuple):
    """Some programs of an object file, and all maps that they use: their entries, or None as in the file."""

    programs: Collection[str]
    maps: Mapping[str, int | None]


class _Hook(ctypes.Structure):
    _fields_ = (
        ("size", ctypes.c_size_t),
        ("ifindex", ctypes.c_int),
        ("direction", ctypes.c_int),
        ("parent", ctypes.c_uint32),
    )


class _Filter(ctypes.Structure):
    _fields_ = (
        ("size", ctypes.c_size_t),
        ("program", ctypes.c_int),
        ("flags", ctypes.c_uint32),
        ("program_id", ctypes.c_uint32),
        ("handle", ctypes.c_uint32),
        ("priority", ctypes.c_uint32),
    )


class _ProgramInfo(ctypes.Structure):
    """The beginning of struct bpf_prog_info."""

    _fields_ = (
        ("_before", ctypes.c_uint8 * 52),
        ("map_count", ctypes.c_uint32),
        ("map_ids", ctypes.c_uint64),
    )


class _MapInfo(ctypes.Structure):
    """The beginning of struct bpf_map_info."""

    _fields_ = (
        ("_type", ctypes.c_uint32),
        ("_id", ctypes.c_uint32),
        ("key_bytes", ctypes.c_uint32),
        ("value_bytes", ctypes.c_uint32),
        ("_entries", ctypes.c_uint32),
        ("_flags", ctypes.c_uint32),
        ("name", ctypes.c_char * 16),
    )


class Map:
    """One map: keys and values are bytes of fixed sizes."""

    def __init__(self, library: ctypes.CDLL, descriptor: int, key_bytes: int, value_bytes: int) -> None:
        self._library = library
        self._descriptor = descriptor
        self._key_bytes = key_bytes
        self._value_bytes = value_bytes

    @property
    def sizes(self) -> tuple[int, int]:
        """The bytes of a key, and of a value."""
        return self._key_bytes, self._value_bytes

    def put(self, key: bytes, value: bytes) -> None:
        """Raises OSError (E2BIG: the map is full)."""
        assert (len(key), len(value)) == (self._key_bytes, self._value_bytes)
        _checked(self._library.bpf_map_update_elem(self._descriptor, key, value, ctypes.c_uint64(0)))

    def get(self, key: bytes) -> bytes | None:
        """Return the value; None if there is none."""
        value = ctypes.create_string_buffer(self._value_bytes)
        return None if self._library.bpf_map_lookup_elem(self._descriptor, key, value) else value.raw

    def remove(self, key: bytes) -> None:
        """Remove a key; a missing one is no error."""
        self._library.bpf_map_delete_elem(self._descriptor, key)

    @property
    def is_empty(self) -> bool:
        first = ctypes.create_string_buffer(self._key_bytes)
        return bool(self._library.bpf_map_get_next_key(self._descriptor, None, first))

    def items(self, most: int = 1 << 20) -> Iterator[tuple[bytes, bytes]]:
        """Yield a limited number of entries. Entries that change meanwhile may be skipped or repeated."""
        for key in self._keys(most):
            if (value := self.get(key)) is not None:
                yield key, value

    def snapshot(self) -> dict[bytes, bytes]:
        """Return all entries, read in batches. It needs Linux 5.6. Raises OSError."""
        keys, values = (ctypes.create_string_buffer(_BATCH * size) for size in self.sizes)
        position, start, result = ctypes.c_uint64(), None, 0
        entries: dict[bytes, bytes] = {}
        while result != -errno.ENOENT:  # It comes with the last batch.
            count = ctypes.c_uint32(_BATCH)
            result = self._library.bpf_map_lookup_batch(
                self._descriptor, start, ctypes.byref(position), keys, values, ctypes.byref(count), None
            )
            if result != -errno.ENOENT:
                _checked(result)
            start = ctypes.byref(position)
            key_bytes, value_bytes = self.sizes
            all_keys, all_values = keys.raw, values.raw
            for index in range(count.value):
                key = all_keys[index * key_bytes : (index + 1) * key_bytes]
                entries[key] = all_values[index * value_bytes : (index + 1) * value_bytes]
        return entries

    def all_keys(self, most: int = 1 << 20) -> set[bytes]:
        return set(self._keys(most))

    def _keys(self, most: int) -> Iterator[bytes]:
        key, following = None, ctypes.create_string_buffer(self._key_bytes)
        for _ in range(most):
            if self._library.bpf_map_get_next_key(self._descriptor, key, following) != 0:
                return
            key = following.raw
            yield key

    def close(self) -> None:
        """Close a map that `left_maps` returned."""
        os.close(self._descriptor)


class BpfObject:
    """The programs and maps of an object file; the kernel has them as long as this or a device does."""

    def __init__(self, path: Path, part: ProgramSubset | None = None) -> None:
        """Load the file, or a part. Raises OSError: the kernel does not allow it, or there is no libbpf."""
        library = self._library = ctypes.CDLL(LIBRARY, use_errno=True)
        for name in ("open_file", "next_map", "next_program", "find_program_by_name"):
            getattr(library, f"bpf_object__{name}").restype = ctypes.c_void_p
        library.bpf_map__name.restype = library.bpf_program__name.restype = ctypes.c_char_p
        library.libbpf_set_print(None)
        opened = library.bpf_object__open_file(str(path).encode(), None)
        if not opened:
            raise OSError(ctypes.get_errno(), f"{path} can't be read: {os.strerror(ctypes.get_errno())}")
        self._opened = ctypes.c_void_p(opened)
        if os.uname().machine == "x86_64":
            self._allow_any_alignment()
        if part is not None:
            self._choose(part)
        try:
            _checked(library.bpf_object__load(self._opened))
        except OSError:
            self.close()
            raise

    def _allow_any_alignment(self) -> None:
        """Headers in VXLAN are unaligned. User Mode Linux refuses that, though its processor allows it."""
        for _, program in self._all("program"):
            self._library.bpf_program__set_flags(program, _ANY_ALIGNMENT)

    def _choose(self, part: ProgramSubset) -> None:
        for name, program in self._all("program"):
            self._library.bpf_program__set_autoload(program, name in part.programs)
        for name, found in self._all("map"):
            self._library.bpf_map__set_autocreate(found, name in part.maps)
            if entries := part.maps.get(name):
                self._library.bpf_map__set_max_entries(found, entries)

    def _all(self, kind: str) -> Iterator[tuple[str, ctypes.c_void_p]]:
        """Yield each "program" or "map" with its name."""
        following = getattr(self._library, f"bpf_object__next_{kind}")
        found = ctypes.c_void_p(None)
        while found := ctypes.c_void_p(following(self._opened, found)):
            yield getattr(self._library, f"bpf_{kind}__name")(found).decode(), found

    def close(self) -> None:
        """Release the programs and maps that no device uses."""
        self._library.bpf_object__close(self._opened)

    def map(self, name: str) -> Map:
        """Return the map of that name, which must exist."""
        found = dict(self._all("map"))[name]
        sizes = self._library.bpf_map__key_size(found), self._library.bpf_map__value_size(found)
        return Map(self._library, self._library.bpf_map__fd(found), *sizes)

    def descriptor(self, program: str) -> int:
        """Return the descriptor of a program."""
        found = self._library.bpf_object__find_program_by_name(self._opened, program.encode())
        return int(self._library.bpf_program__fd(ctypes.c_void_p(found)))

    def attach(
        self, ifindex: int, program: str, direction: Direction = Direction.INGRESS, priority: int = PRIORITY
    ) -> None:
        """Have a device run a program, in place of ours that was there. Raises OSError."""
        hook = _Hook(ctypes.sizeof(_Hook), ifindex, direction, 0)
        created = self._library.bpf_tc_hook_create(ctypes.byref(hook))
        if created != -errno.EEXIST:
            _checked(created)
        options = _Filter(ctypes.sizeof(_Filter), self.descriptor(program), _REPLACE, 0, _HANDLE, priority)
        _checked(self._library.bpf_tc_attach(ctypes.byref(hook), ctypes.byref(options)))

    def attach_egress(self, ifindex: int, program: str, priority: int) -> None:
        """As `attach`, for a device that may have another program's qdisc."""
        self.attach(ifindex, program, Direction.EGRESS, priority)
        # The qdisc `ingress` takes the place of `clsact`, and runs the filters of both directions as its own.
        if detach(ifindex, Direction.INGRESS, priority):
            raise OSError(errno.EBUSY, "another program has given it the qdisc ingress")


def left_maps(
    ifindex: int, direction: Direction = Direction.INGRESS, priority: int = PRIORITY
) -> dict[str, Map]:
    """Return the maps of our program at a device, by name, from any process. The caller closes them.

    Raises OSError (ENOENT: there is none).
    """
    library = ctypes.CDLL(LIBRARY, use_errno=True)
    library.libbpf_set_print(None)
    hook = _Hook(ctypes.sizeof(_Hook), ifindex, direction, 0)
    options = _Filter(ctypes.sizeof(_Filter), 0, 0, 0, _HANDLE, priority)
    _checked(library.bpf_tc_query(ctypes.byref(hook), ctypes.byref(options)))
    program = _checked(library.bpf_prog_get_fd_by_id(options.program_id))
    try:
        ids = (ctypes.c_uint32 * _MAPS_MAX)()
        about = _ProgramInfo(map_count=_MAPS_MAX, map_ids=ctypes.addressof(ids))
        _describe(library, program, about)
    finally:
        os.close(program)
    found = {}
    for id in ids[: about.map_count]:
        descriptor, map_info = _checked(library.bpf_map_get_fd_by_id(id)), _MapInfo()
        _describe(library, descriptor, map_info)
        found[map_info.name.decode()] = Map(library, descriptor, map_info.key_bytes, map_info.value_bytes)
    return found


def _describe(library: ctypes.CDLL, descriptor: int, info: ctypes.Structure) -> None:
    size = ctypes.c_uint32(ctypes.sizeof(info))
    _checked(library.bpf_obj_get_info_by_fd(descriptor, ctypes.byref(info), ctypes.byref(size)))


def detach(ifindex: int, direction: Direction, priority: int = PRIORITY) -> bool:
    """Detach any version of our program from a device; return whether it had one. Raises OSError."""
    hook = _Hook(ctypes.sizeof(_Hook), ifindex, direction, 0)
    options = _Filter(ctypes.sizeof(_Filter), 0, 0, 0, _HANDLE, priority)
    library = ctypes.CDLL(LIBRARY)
    library.libbpf_set_print(None)  # A device without the program is no error.
    result = library.bpf_tc_detach(ctypes.byref(hook), ctypes.byref(options))
    if result in (-errno.ENOENT, -errno.EINVAL):
        return False
    _checked(result)
    return True


def _checked(result: int) -> int:
    """Return a result. Raises OSError for a negative one, which is an error number."""
    if result < 0:
        raise OSError(-result, os.strerror(-result))
    return result
