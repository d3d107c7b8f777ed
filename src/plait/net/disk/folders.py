"""The size, the date and the digest of the files in a folder of this host, or of a single file."""

import fcntl
import os
import re
import stat
import time
from array import array
from collections.abc import Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path, PurePath
from typing import NamedTuple

from plait.model.compose.applications import DataContents
from plait.model.compose.service_data import is_data
from plait.model.engines.docker import OVERRIDE_FILE

REMOTE_TYPES = ("nfs", "nfs4", "cifs", "smb3", "ceph", "fuse.glusterfs", "fuse.sshfs")
"""The file systems whose files are on another machine."""
_MOST_READ_BYTES = 16 << 20
"""The files of a larger mount are compared by their names, sizes and dates, as rsync does."""
_PLACEHOLDERS = (".gitkeep", ".gitignore", ".keep", OVERRIDE_FILE, "docker-compose.override.yaml")
"""The move writes the last two into a project's folder, which a service may mount."""
_FS_IOC_GETVERSION = 0x80087601
_MOUNTS = Path("/proc/self/mounts")


class _File(NamedTuple):
    path: str
    size_bytes: int
    changed_at_ns: int
    is_link: bool


def contents_at(path: str) -> DataContents | None:
    """Return None if the path is missing or unreadable."""
    if not os.path.exists(path):
        return None
    if _file_system(path) in REMOTE_TYPES:
        return DataContents(read_at=time.time(), is_remote=True)
    errors: list[OSError] = []
    files = sorted(_files_at(path, errors))
    if errors and not files:
        return None
    return DataContents(
        read_at=time.time(),
        files=len(files),
        size_bytes=sum(file.size_bytes for file in files),
        changed_at=max((file.changed_at_ns for file in files), default=0) // 10**9,
        is_partial=bool(errors),
        digest="" if errors else _digest(path, files),
    )


def is_older(path: str, time_s: float) -> bool:
    """Whether all files are older than a time, in seconds since 1970."""
    return all(file.changed_at_ns < time_s * 1e9 for file in _files_at(path, []))


def inode(path: str) -> int:
    """Return a number that changes when the path is replaced; 0 if it is missing or holds no files."""
    generation = array("l", [0])  # ext4 gives a new file the inode number of a deleted one.
    with suppress(OSError):
        if is_special(path):
            return 0
        descriptor = os.open(path, os.O_RDONLY)
        try:
            with suppress(OSError):  # Not every file system counts generations.
                fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, generation)
            return (os.fstat(descriptor).st_ino + (generation[0] << 31)) % 2**63
        finally:
            os.close(descriptor)
    return 0


def is_special(path: str) -> bool:
    """Whether it is a socket, a device or a pipe."""
    return os.path.exists(path) and not (os.path.isfile(path) or os.path.isdir(path))


def _file_system(path: str) -> str:
    """Return the type of the last mount above a path. proc_pid_mounts(5) escapes blanks in octal."""
    own = PurePath(os.path.realpath(path))
    mounts = (line.split(" ")[1:3] for line in os.fsdecode(_MOUNTS.read_bytes()).splitlines())
    types = {re.sub(r"\\(\d{3})", lambda code: chr(int(code[1], 8)), point): kind for point, kind in mounts}
    return next((types[str(above)] for above in (own, *own.parents) if str(above) in types), "")


def _digest(top: str, files: Sequence[_File]) -> str:
    digest, is_small = sha256(), sum(file.size_bytes for file in files) <= _MOST_READ_BYTES
    try:
        for file in files:
            digest.update(ascii((file.path.removeprefix(top).lstrip("/"), file.size_bytes)).encode())
            if file.is_link:
                digest.update(os.fsencode(os.readlink(file.path)))
            elif is_small:
                with open(file.path, "rb") as opened:
                    digest.update(opened.read(file.size_bytes))
            else:
                digest.update(b"%d" % (file.changed_at_ns // 10**9))
    except OSError:
        return ""
    return digest.hexdigest()[:8]


def _files_at(top: str, errors: list[OSError]) -> Iterator[_File]:
    """Folders alone are no data: images, checkouts and new file systems have some."""
    paths, is_root = [top], os.path.realpath(top) == "/"
    while paths:
        path = paths.pop()
        try:
            status = os.stat(path, follow_symlinks=path == top)
            if stat.S_ISDIR(status.st_mode) and (not is_root or is_data("bind", os.path.realpath(path))):
                folder = os.path.join(path, "")
                paths += (folder + name for name in os.listdir(path) if name not in _PLACEHOLDERS)
        except OSError as error:
            errors.append(error)
            continue
        is_link = stat.S_ISLNK(status.st_mode)
        if is_link or (stat.S_ISREG(status.st_mode) and (status.st_size or path != top)):
            yield _File(path, status.st_size, status.st_mtime_ns, is_link)
