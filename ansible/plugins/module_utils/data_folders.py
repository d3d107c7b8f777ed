"""A volume's folder, or a mounted folder or file, that gets a copy. Functions raise OSError.

The copy arrives in a folder of its own, which is all that a move ever deletes. That is inside of the mounted
folder, which may be a disk's mount point.
"""

import hashlib
import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Any

_INCOMING = ".plait-incoming"
_NOT_OWN = (_INCOMING, "lost+found")


def _walk(path: Path) -> Iterator[tuple[Path, os.stat_result]]:
    try:
        status = path.lstat()
        names = sorted(os.listdir(path)) if stat.S_ISDIR(status.st_mode) else []
    except FileNotFoundError:  # The service may still run.
        return
    yield path, status
    for name in names:
        yield from _walk(path / name)


def facts(path: Path) -> dict[str, Any]:
    """`owners`: a digest of all owners and modes, which the guard does not compare."""
    owners, blocks = hashlib.sha256(), {}
    for file, status in _walk(path):
        owners.update(ascii((file.relative_to(path), status.st_uid, status.st_gid, status.st_mode)).encode())
        blocks[status.st_dev, status.st_ino] = status.st_blocks
    kind = "folder" if path.is_dir() else "file" if path.is_file() else "device" if path.exists() else ""
    return {"type": kind, "owners": owners.hexdigest(), "used_bytes": 512 * sum(blocks.values())}


def space(path: Path) -> dict[str, Any]:
    """Return the mount point of the disk that has a path, or will have it, and its free space."""
    disk = next(above for above in (path, *path.parents) if os.path.ismount(above))
    return {"disk": str(disk), "free_bytes": shutil.disk_usage(disk).free}


def incoming(path: Path, kind: str) -> Path:
    return path / _INCOMING if kind == "folder" else path.with_name(f"{path.name}{_INCOMING}")


def discard(path: Path) -> None:
    """Remove an unfinished copy."""
    for folder in (incoming(path, "folder"), incoming(path, "file")):
        if folder.is_dir():
            shutil.rmtree(folder)


def entries(path: Path) -> list[Path]:
    """Return what is in the way of a copy."""
    if path.is_dir():
        return [entry for entry in path.iterdir() if entry.name not in _NOT_OWN]
    return [path] if path.exists() else []


def install(path: Path, kind: str) -> None:
    """Put a finished copy in its place, which is empty."""
    [copy] = incoming(path, kind).iterdir()
    if kind != "folder":
        if path.is_dir():  # Docker creates a folder for a file that is missing.
            path.rmdir()
        copy.rename(path)
        copy.parent.rmdir()
        return
    status = copy.stat()
    os.chown(path, status.st_uid, status.st_gid)
    for name in os.listxattr(path):
        if not name.startswith("security."):
            os.removexattr(path, name)
    shutil.copystat(copy, path)
    for entry in list(copy.iterdir()):
        entry.rename(path / entry.name)
    discard(path)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
