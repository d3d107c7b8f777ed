"""The network namespaces of this host's dockerd, which the agent reaches through that process's mounts."""

import asyncio
import select
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from plait.model.engines.container_dns import Upstream
from plait.net.devices import namespaces
from plait.net.docker import dockerd
from plait.net.host_uplink import docker_dns

R = TypeVar("R")


class DockerDaemon:
    """This host's dockerd, which may have mounts of its own. Without one, the agent's mounts count."""

    def __init__(self) -> None:
        self.upstream = Upstream.UNKNOWN
        self._running: dockerd.Dockerd | None = None
        self._process = Path("/proc/self")

    def find(self) -> None:
        """Look for it again if it has ended."""
        if self._running is None or not self._running.is_alive:
            self._running = found = dockerd.of_host()
            self._process = Path("/proc/self") if found is None else found.process
            self.upstream = Upstream.UNKNOWN if found is None else docker_dns.upstream_of(found)

    def path_of(self, sandbox: str) -> Path:
        return (self._running or dockerd.ABSENT).path_of(sandbox)

    def inside(self, sandbox: str, work: Callable[[], R]) -> R:
        self.find()
        return namespaces.inside(self.path_of(sandbox), work)

    @contextmanager
    def mounts_watched(self, on_change: Callable[[], None]) -> Iterator[None]:
        """Call `on_change` when its mounts change. Raises OSError. Source: proc(5), `mounts`."""

        def notice() -> None:
            changes.poll(0)
            on_change()

        self.find()
        loop = asyncio.get_running_loop()
        with (self._process / "mounts").open("rb", buffering=0) as mounts, select.epoll() as changes:
            changes.register(mounts, select.EPOLLIN | select.EPOLLET)
            changes.poll(0)
            loop.add_reader(changes, notice)
            try:
                yield
            finally:
                loop.remove_reader(changes)
