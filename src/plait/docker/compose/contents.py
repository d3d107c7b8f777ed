"""The files in a volume or a folder of this host."""

import os
import time

from plait.docker.compose.client import Config
from plait.model.compose.applications import DataContents
from plait.net.disk.folders import REMOTE_TYPES, contents_at, is_special
from plait.net.docker import dockerd
from plait.net.docker.engine import DockerEngine
from plait.net.docker.objects import Volume


async def read_contents(config: Config, location: str, engine: DockerEngine) -> DataContents | None:
    """`location`: a volume's name, or an absolute path. Return None if it is missing or unreadable."""
    if not location or os.path.isabs(location):
        return contents_at(location)
    defined = (v for v in config.volumes.values() if v.name == location)
    future = next((Volume(driver=v.driver, options=v.driver_opts) for v in defined), Volume())
    volume = await engine.volume(location) or future
    given = volume.options or {}
    if volume.driver not in ("", "local") or given.get("type") in REMOTE_TYPES:
        return DataContents(read_at=time.time(), is_remote=True)
    if given.get("type") == "tmpfs":
        return DataContents(read_at=time.time())
    if is_special(path := host_path(volume)):  # Docker mounts a disk only while a container uses it.
        return DataContents(read_at=time.time(), files=1, is_partial=True)
    return contents_at(path)


def host_path(volume: Volume) -> str:
    """Return the folder or the device of a local volume; "" if Docker has yet to choose it."""
    path = (volume.options or {}).get("device") or volume.mountpoint
    if path and not os.path.exists(path) and (daemon := dockerd.of_host()):
        path = str(daemon.path_of(path))  # Docker may have mounts of its own.
    return path
