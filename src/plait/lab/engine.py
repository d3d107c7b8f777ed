"""A real Docker engine on a host of the lab: in the host's network, with mounts and processes of its own.

The box separates an engine from others on the machine: it has its own /run, /etc/docker, storage and process
ids. One process keeps it alive; when that ends, everything in the box ends, containers too. Another process
keeps the storage, like a disk that the host still has after a power failure.

The engine runs as it installs itself: with its own choice of an image store, its bridge, firewall and proxy.
"""

import json
import os
import shutil
import signal
import socket
import sys
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from plait.lab import netns
from plait.lab.errors import LabError, require
from plait.lab.host import LabHost
from plait.lab.image import IMAGE, write_image
from plait.lab.processes import Process, spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import RESOLVERS

DISK = "disk"
"""The name, behind its host's name, of the process that keeps an engine's storage."""
_SETTINGS = ("--change", 'CMD ["/bin/sh"]', "--change", "EXPOSE 80")
"""Options of `docker import` for the image."""
_BESIDE = Path(shutil.which("dockerd") or "dockerd").parent.parent / "bin"
_CLIENT = shutil.which("docker", path=f"{_BESIDE}:{os.environ.get('PATH', '')}") or "docker"
"""The client that came with dockerd: a much newer one refuses answers that it can't translate."""
_INIT = shutil.which("docker-init") or "/usr/libexec/docker/docker-init"
"""The package docker-ce has this program outside of PATH."""
COMPOSE = Path(sys.prefix) / "bin" / "docker-compose"
"""Compose 2, which `make setup` puts beside this Python. The one in Debian 12's PATH is Compose 1."""

# $1 is the host's folder. Images are on a tmpfs, because an overlay can't be on another one.
_MAKE_DISK = """
set -e
mount -t tmpfs tmpfs "$1/images"
touch "$1/disk.made"
exec sleep infinity
"""

# /run hides the host's folder if that is below it: mount it there again. It also hides the target of
# /etc/resolv.conf on a machine with systemd-resolved. $2 is the host's name, and $3 the first process.
_MAKE_BOX = """
set -e
mount --rbind "$1" /mnt
mount -t tmpfs tmpfs /run
mkdir -p "$1" /run/docker/plugins
mount --move /mnt "$1"
mount -t tmpfs tmpfs /etc/docker
mount --bind "$1/plugins" /run/docker/plugins
if [ ! -e /etc/resolv.conf ]; then
    hidden=$(realpath -m /etc/resolv.conf)
    case $hidden in /run/*) mkdir -p "${hidden%/*}" && touch "$hidden" ;; esac
fi
if [ -e "$1/resolv.conf" ]; then mount --bind "$1/resolv.conf" /etc/resolv.conf; fi
hostname "$2"
touch "$1/box.made"
exec "$3" -s -- sleep infinity
"""


def require_docker() -> None:
    """Raise LabError unless this machine has the programs of an engine, and of its image."""
    require("dockerd", "busybox", "iptables")
    if not shutil.which(_CLIENT):
        raise LabError(
            "docker not found: install Docker's client, in Debian 13 by apt-get install docker-cli"
        )
    if not shutil.which(_INIT):
        raise LabError("docker-init not found: install Docker's whole package, or add its folder to PATH")


def start_engines(hosts: Iterable[LabHost], *options: str) -> dict[str, "Engine"]:
    """Start an engine on each host, with more `options` of dockerd; by name. Raises LabError."""
    made = {host.name: Engine(host) for host in hosts}
    with ThreadPoolExecutor(max_workers=8) as pool:
        list(pool.map(lambda engine: engine.start(*options), made.values()))
    return made


def ask(at: Path, method: str, path: str, body: object = None) -> Any:
    """Return the answer at a unix socket, decoded if it is JSON. Raises LabError with the reason, OSError."""
    connection = _Connection("docker", timeout=60)
    connection.path = str(at)
    try:
        content = None if body is None else json.dumps(body)
        connection.request(method, path, content, {"Content-Type": "application/json"})
        response = connection.getresponse()
        answer = response.read()
    finally:
        connection.close()
    if response.status >= 400:
        raise LabError(f"{method} {path}: {answer.decode(errors='replace').strip()}")
    return json.loads(answer) if "json" in response.headers.get_content_type() else answer


class _Connection(HTTPConnection):
    """HTTP by a unix socket, at `path`."""

    path = ""

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self.path)


class Engine:
    """dockerd of `host`. The host's `plugins` has the sockets that the agent offers it."""

    def __init__(self, host: LabHost) -> None:
        self.host = host
        self._files = host.directory
        self._cgroup = host.namespace

    def start(self, *options: str) -> None:
        """Make the box if there is none, start dockerd with more `options`, and load the image `IMAGE`."""
        is_new = self._box is None
        if is_new:
            self._make_box()
        self.start_dockerd(*options)
        if is_new and not self.docker("images", "--quiet", IMAGE):
            self.docker("import", *_SETTINGS, str(write_image(self._files)), IMAGE)

    def start_dockerd(self, *options: str, timeout_s: float = 40) -> None:
        """Start dockerd and wait until it answers."""
        if self._dockerd is not None:
            raise LabError(f"dockerd of {self.host.name} runs already: kill it first")
        if not self.configuration.exists():
            # The same file as after `plait docker setup`.
            self.configuration.write_text(json.dumps({"dns": RESOLVERS}))
        # The pid may belong to another process by now, and the next dockerd would wait for that one.
        self._pid_file.unlink(missing_ok=True)
        dockerd = spawn(
            [
                *self._inside,
                *("env", "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1"),  # A swarm's tasks ask no registry.
                "dockerd",
                f"--host=unix://{self.socket}",
                f"--pidfile={self._pid_file}",
                f"--data-root={self._files / 'images'}",
                f"--config-file={self.configuration}",
                f"--cgroup-parent=/{self._cgroup}",
                "--exec-opt=native.cgroupdriver=cgroupfs",
                *options,
            ],
            name=self._name("dockerd"),
            journal=self.host.journal.path,
            log=self.log,
        )

        def answers() -> bool:
            if not dockerd.alive:
                raise LabError(f"dockerd of {self.host.name} has ended: {_last_line(self.log)}")
            return self.socket.exists() and self._is_answering()

        wait_until(
            answers, f"dockerd of {self.host.name} answers", timeout_s=timeout_s, every_s=0.02, of=[dockerd]
        )

    def kill_dockerd(self, number: signal.Signals = signal.SIGKILL, *, timeout_s: float = 20) -> None:
        """End dockerd and wait until it is gone. Its containers die with it when it starts again."""
        dockerd = self._dockerd
        if dockerd is None:
            raise LabError(f"dockerd of {self.host.name} does not run: start it first")
        self.signal_dockerd(number)
        if not dockerd.id.wait_gone(timeout_s):
            raise LabError(f"dockerd of {self.host.name} still runs {timeout_s:g} s after {number.name}")
        self.socket.unlink(missing_ok=True)

    def signal_dockerd(self, number: signal.Signals) -> None:
        # The recorded process only waits for the one inside the box.
        self.inside("kill", f"-{number.value}", self._pid_file.read_text())
        if number == signal.SIGCONT and self._dockerd is not None:
            self._dockerd.id.signal(number)  # It has stopped with the other one.

    def docker(self, *arguments: str, timeout_s: float = 60) -> str:
        """Standard output of the `docker` command, without the line's end. Raises CommandError."""
        return run((_CLIENT, *arguments), env=self.env, timeout_s=timeout_s).rstrip("\n")

    def compose(self, *arguments: str, env: Mapping[str, str] | None = None, timeout_s: float = 60) -> str:
        """Standard output of Compose, with more variables in `env`. Raises CommandError, LabError."""
        if not COMPOSE.exists():
            raise LabError(f"{COMPOSE} not found: make setup")
        return run((str(COMPOSE), *arguments), env={**self.env, **(env or {})}, timeout_s=timeout_s)

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """Return the answer of the engine's API, decoded. Raises LabError with its reason."""
        return ask(self.socket, method, path, body)

    def inside(self, *command: str) -> str:
        """Standard output of a command run in the box. Raises CommandError."""
        return run([*self._inside, *command])

    def namespaces(self) -> dict[str, Path]:
        """Return the network namespaces of all running containers, by name, as paths outside the box."""
        running = self.ask("GET", "/containers/json")
        shown = [self.ask("GET", f"/containers/{each['Id']}/json") for each in running]
        processes = self._at_proc / "root/proc"
        return {each["Name"].lstrip("/"): processes / f"{each['State']['Pid']}/ns/net" for each in shown}

    @property
    def env(self) -> dict[str, str]:
        """The environment in which `docker` and `docker-compose` use this engine."""
        return {"DOCKER_HOST": f"unix://{self.socket}"}

    @property
    def socket(self) -> Path:
        return self.host.docker_socket

    @property
    def configuration(self) -> Path:
        """The engine's /etc/docker/daemon.json."""
        return self._files / "daemon.json"

    @property
    def resolv_conf(self) -> Path:
        """The engine's /etc/resolv.conf, if the file exists before its start."""
        return self._files / "resolv.conf"

    @property
    def log(self) -> Path:
        return self._files / "dockerd.log"

    def _is_answering(self) -> bool:
        try:
            return bool(self.ask("GET", "/_ping") == b"OK")
        except (OSError, HTTPException):
            return False

    @property
    def _pid_file(self) -> Path:
        return self._files / "dockerd.pid"

    def _make_box(self) -> None:
        require_docker()
        for folder in ("plugins", "images"):
            (self._files / folder).mkdir(exist_ok=True)
        self.host.journal.cgroup(self._cgroup)
        disk = self.host.journal.process(self._name(DISK))
        if disk is None:
            disk = self._pin(DISK, "unshare", "--mount", script=_MAKE_DISK)
        namespaces = ("--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc")
        enter = (
            "nsenter",
            f"--net={netns.RUN_NETNS / self.host.namespace}",
            f"--mount=/proc/{disk.id.pid}/ns/mnt",
        )
        self._pin("box", *enter, "unshare", *namespaces, script=_MAKE_BOX)

    def _pin(self, name: str, *unshare: str, script: str) -> Process:
        """Start a process that keeps new namespaces alive, and wait until `script` has set them up."""
        is_made = self._files / f"{name}.made"
        is_made.unlink(missing_ok=True)
        pin = spawn(
            # Namespaces that are removed outside are removed there, too.
            [
                *unshare,
                "--propagation=slave",
                "sh",
                "-c",
                script,
                "sh",
                *map(str, (self._files, self.host.name, _INIT)),
            ],
            name=self._name(name),
            journal=self.host.journal.path,
            log=self.log,
        )

        def is_there() -> bool:
            if not pin.alive:
                raise LabError(f"the engine of {self.host.name} has no {name}: {_last_line(self.log)}")
            return is_made.exists()

        wait_until(is_there, f"the engine of {self.host.name} has its {name}")
        return pin

    @property
    def _at_proc(self) -> Path:
        """The box's first process in /proc."""
        box = self._box
        if box is None:
            raise LabError(f"{self.host.name} has no engine: start it first")
        return Path(f"/proc/{box.id.pid}")

    @property
    def _inside(self) -> list[str]:
        of = self._at_proc / "ns"
        namespaces = (f"--mount={of}/mnt", f"--uts={of}/uts", f"--net={of}/net")
        return ["nsenter", *namespaces, f"--pid={of}/pid_for_children", "--"]

    @property
    def _box(self) -> Process | None:
        return self.host.journal.process(self._name("box"))

    @property
    def _dockerd(self) -> Process | None:
        return self.host.journal.process(self._name("dockerd"))

    def _name(self, of: str) -> str:
        return f"{self.host.name}/{of}"


def _last_line(log: Path) -> str:
    lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    return lines[-1] if lines else f"no output, see {log}"
