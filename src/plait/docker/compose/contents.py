"""The size, the date and the digest of the files in a volume or a folder of this host."""

import os
import stat
import time
from collections.abc import Iterator, Mapping
from hashlib import sha256
from itertools import islice

from plait.docker.compose.client import Config
from plait.model.applications import DataContents
from plait.net import dockerd
from plait.net.docker.engine import DockerEngine
from plait.net.docker.objects import Volume

_MOST_FILES = 100_000
"""Counting ends here, because a service may be down meanwhile."""
_MOST_READ_BYTES = 16 << 20
"""The files of a larger mount are compared by their names, sizes and dates, as rsync does."""
_PLACEHOLDERS = (".gitkeep", ".gitignore", ".keep")


async def read_contents(config: Config, location: str, engine: DockerEngine) -> DataContents | None:
    """`location`: a volume's name, or an absolute path. Return None if it is missing or unreadable."""
    if not location or os.path.isabs(location):
        return _contents_at(location)
    defined = (v for v in config.volumes.values() if v.name == location)
    future = next((Volume(driver=v.driver, options=v.driver_opts) for v in defined), Volume())
    volume = await engine.volume(location) or future
    given = volume.options or {}
    if volume.driver not in ("", "local") or given.get("type") in ("nfs", "nfs4", "cifs"):
        return DataContents(read_at=time.time(), is_remote=True)
    if given.get("type") == "tmpfs":
        return DataContents(read_at=time.time())
    path = given.get("device") or volume.mountpoint
    if path and not os.path.exists(path) and (daemon := dockerd.of_host()):
        path = str(daemon.path_of(path))  # Docker may have mounts of its own.
    return _contents_at(path)


def is_older(folder: str, time_s: float) -> bool:
    """Whether all files below a folder are older than a time, in seconds since 1970."""
    return all(status.st_mtime < time_s for _, status in islice(_files_below(folder, []), _MOST_FILES))


def _contents_at(path: str) -> DataContents | None:
    errors: list[OSError] = []
    is_text = False
    if os.path.isfile(path):
        try:
            with open(path, "rb") as file:
                beginning = file.read(4096)
                files = {path: os.fstat(file.fileno())} if beginning else {}
        except OSError:
            return None
        is_text = bool(beginning) and b"\0" not in beginning
    else:
        files = dict(islice(_files_below(path, errors), _MOST_FILES))
    if errors and not files:
        return None
    is_partial = bool(errors) or len(files) == _MOST_FILES
    return DataContents(
        read_at=time.time(),
        files=len(files),
        size_bytes=sum(file.st_size for file in files.values()),
        changed_at=int(max((file.st_mtime for file in files.values()), default=0)),
        is_partial=is_partial,
        is_text=is_text,
        digest="" if is_partial or is_text else _digest(path, files),
    )


def _digest(top: str, files: Mapping[str, os.stat_result]) -> str:
    digest, is_small = sha256(), sum(file.st_size for file in files.values()) <= _MOST_READ_BYTES
    try:
        for path, status in sorted(files.items()):
            digest.update(ascii((path.removeprefix(top).lstrip("/"), status.st_size)).encode())
            if stat.S_ISLNK(status.st_mode):
                digest.update(os.fsencode(os.readlink(path)))
            elif is_small:
                with open(path, "rb") as file:
                    digest.update(file.read(status.st_size))
            else:
                digest.update(b"%d" % status[stat.ST_MTIME])
    except OSError:
        return ""
    return digest.hexdigest()[:8]


def _files_below(path: str, errors: list[OSError]) -> Iterator[tuple[str, os.stat_result]]:
    """Folders alone are no data: images, checkouts and new file systems have some."""
    for folder, folders, names in os.walk(path, onerror=errors.append):
        for name in (*names, *folders):
            try:
                status = os.lstat(file := os.path.join(folder, name))
            except OSError as error:
                errors.append(error)
                continue
            if name not in _PLACEHOLDERS and (stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)):
                yield file, status
