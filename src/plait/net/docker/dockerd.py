"""The running dockerd of this host, wherever it has its files.

Its socket would not find it: the peer is systemd, and a connection would start a Docker that was stopped.
"""

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

DAEMON_JSON = Path("/etc/docker/daemon.json")
_COMM = b"dockerd\n"
_PID_FILE = Path("/run/docker.pid")
_STARTED_FIELD = 19
"""In /proc/PID/stat, after the command's name: proc(5)."""


class Dockerd(NamedTuple):
    """`started_at` is in seconds since 1970. `process` is its folder in /proc."""

    arguments: list[str]
    started_at: float
    process: Path = Path("/proc/self")

    @property
    def is_alive(self) -> bool:
        with suppress(OSError):
            return (self.process / "comm").read_bytes() == _COMM and (self.process / "root").exists()
        return False

    def path_of(self, path: str) -> Path:
        """Return a file as this process sees it, which may have mounts of its own."""
        # /var/run is an absolute link, which would lead back to the caller's mounts.
        return Path(f"{self.process}/root{os.path.realpath(path)}")

    def values(self, flag: str) -> list[str]:
        """Return the values of a flag, in either spelling."""
        split = (each.split("=", 1) if each.startswith("-") else [each] for each in self.arguments)
        words = [word for parts in split for word in parts]
        return [value for name, value in pairwise(words) if name == flag]

    @property
    def configuration(self) -> Path:
        """Its daemon.json, which it has read at its start."""
        return Path(f"{self.process}/root/{next(iter(self.values('--config-file')), DAEMON_JSON)}")

    @property
    def is_snap(self) -> bool:
        return any(each.startswith("/var/snap/") for each in self.values("--config-file"))


ABSENT = Dockerd([], 0)
"""Stands for a dockerd that is not found. It has the mounts of this process."""


def of_host() -> Dockerd | None:
    """Return the dockerd that has this host's containers. A rootless one may share its network, too."""
    return running(("net", "user") if Path("/proc/self/ns/user").exists() else ("net",))


def running(shared: tuple[str, ...] = ("net", "pid")) -> Dockerd | None:
    """Return the dockerd that shares these namespaces with this process; None if none runs."""
    for process in _processes():
        with suppress(OSError):
            is_here = ((process / "ns" / kind).samefile(f"/proc/self/ns/{kind}") for kind in shared)
            if (process / "comm").read_bytes() == _COMM and all(is_here):
                ticks = int((process / "stat").read_text().rpartition(")")[2].split()[_STARTED_FIELD])
                age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - (ticks + 1) / os.sysconf("SC_CLK_TCK")
                arguments = (process / "cmdline").read_bytes().decode(errors="replace").split("\0")
                return Dockerd(arguments, time.time() - age_s, process)
    return None


def _processes() -> Iterator[Path]:
    with suppress(OSError, ValueError):
        yield Path("/proc", str(int(_PID_FILE.read_text())))
    yield from (each for each in Path("/proc").iterdir() if each.name.isdecimal())
