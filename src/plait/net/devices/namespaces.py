"""Create, find and enter network namespaces: named ones, like those of `ip netns`, and private ones.

setns(2) moves one thread, and a socket stays in the namespace in which it was opened. So a thread enters the
namespace and opens the socket there; then any thread can use it.

A private namespace has no name, and lives only as long as one thread of this process. The kernel removes it,
and the links into it, when the process dies: it can't be left behind.
"""

import asyncio
import ctypes
import fcntl
import os
import socket
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from plait.net.processes import programs

T = TypeVar("T")

NAMED = Path("/run/netns")

CLONE_NEWNET = 0x40000000
_NS_GET_NSTYPE = 0xB703  # ioctl_ns(2)
_OF_ALL = "/proc/1/ns/mnt"
_OF_OURS = "/proc/self/ns/mnt"
_TIMEOUT_S = 10
_libc = ctypes.CDLL(None, use_errno=True)


class NoSuchNamespace(FileNotFoundError):
    """No namespace has the name."""


class NamespaceUnusable(Exception):
    """A namespace can't be created or set up as needed. The message has the reason."""


def exists(name: str | Path) -> bool:
    """Whether there is a network namespace of that name, or at that path; False for the leftover of one."""
    try:
        fd = os.open(NAMED / name, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return fcntl.ioctl(fd, _NS_GET_NSTYPE) == CLONE_NEWNET
    except OSError:
        return False
    finally:
        os.close(fd)


def make(name: str) -> None:
    """Create the namespace `name`, visible to the whole host and persistent. Raises NamespaceUnusable.

    Its name is a mount. If this process has mounts of its own (a service of systemd's with a sandbox), no
    other process would see it, and it would end with this process. So it is mounted in the mount namespace of
    the host's first process, if that is allowed.
    """
    if not exists(name):
        # A namespace whose name is mounted in several places may leave this behind when it is removed.
        if (NAMED / name).exists():
            run(*_netns("del", name), may_fail=True)
        run(*_netns("add", name))
    if not exists(name):
        raise NamespaceUnusable(f"network namespace {name} was created, but is not visible in {NAMED}")


def remove(name: str) -> None:
    """Remove the namespace `name` for all of this host, if it exists. Raises NamespaceUnusable."""
    if exists(name):
        run(*_netns("del", name))


def _netns(action: str, name: str) -> list[str]:
    """Return a command of ip-netns(8) for the host's own mounts: in a sandbox `NAMED` is read-only."""
    everywhere = ["nsenter", f"--mount={_OF_ALL}"] if _has_own_mounts() else []
    return [*everywhere, "ip", "netns", action, name]


def inside(name: str | Path, work: Callable[[], T]) -> T:
    """Return the result of `work`, run in the namespace.

    The namespace of a process is at `/proc/<pid>/ns/net`. That is its main thread's, which therefore stays
    out, and starts another thread.

    Raises OSError where it can't be entered, NoSuchNamespace, and whatever `work` raises.
    """
    if threading.current_thread() is not threading.main_thread():
        return _visit(name, work)
    with ThreadPoolExecutor(1, thread_name_prefix=f"in {name}") as thread:
        thread.submit(enter, name).result()
        return thread.submit(work).result()


def enter(name: str | Path) -> None:
    """Move the calling thread into the namespace permanently. Raises OSError, NoSuchNamespace."""
    if not exists(name):
        raise NoSuchNamespace(f"network namespace {name} does not exist")
    fd = os.open(NAMED / name, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _move_thread(fd, name)
    finally:
        os.close(fd)


def _visit(name: str | Path, work: Callable[[], T]) -> T:
    with open("/proc/thread-self/ns/net", "rb", buffering=0) as home:
        _move_thread(home.fileno(), name)  # A thread that may not return must not leave.
        enter(name)
        try:
            return work()
        finally:
            _move_thread(home.fileno(), "of the host")


def _move_thread(descriptor: int, name: str | Path) -> None:
    if _libc.setns(descriptor, CLONE_NEWNET):
        number = ctypes.get_errno()
        raise OSError(number, f"can't enter network namespace {name}: {os.strerror(number)}")


def run(*command: str, lines: str = "", may_fail: bool = False) -> None:
    """Run a command to its end, with `lines` as its input. Raises NamespaceUnusable with its error output."""
    output(*command, lines=lines, may_fail=may_fail)


def batch(*lines: str, namespace: str | None = None) -> None:
    """Run commands of ip(8) in one process. Raises NamespaceUnusable."""
    into = () if namespace is None else ("-n", namespace)
    run("ip", *into, "-batch", "-", lines="\n".join(lines) + "\n")


def output(*command: str, lines: str = "", may_fail: bool = False) -> str:
    """As `run`; return the command's standard output."""
    try:
        done = programs.run(*command, stdin=lines, timeout_s=_TIMEOUT_S)
    except OSError as error:
        raise NamespaceUnusable(f"{' '.join(command)}: {error.strerror}") from None
    if done.returncode and not may_fail:
        raise NamespaceUnusable(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")
    return done.stdout


def _has_own_mounts() -> bool:
    """Whether our mounts differ from those of the host's first process; False if that can't be read."""
    try:
        return os.readlink(_OF_ALL) != os.readlink(_OF_OURS)
    except OSError:
        return False


class PrivateNamespace:
    """Call `open`, and in the end `close`. Other threads enter it by `path`."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="private namespace")
        self.path = ""

    async def open(self) -> None:
        """Create the namespace. Raises OSError."""
        self.path = await self._run(_leave_host)

    async def socket(self, family: int, kind: int, protocol: int = 0) -> socket.socket:
        """Return a socket in the namespace that does not block. Raises OSError."""
        assert self.path, "the thread is still in the host's namespace"
        made = await self._run(lambda: socket.socket(family, kind, protocol))
        made.setblocking(False)
        return made

    def close(self) -> None:
        """End the thread; the namespace ends with its last socket."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    async def _run(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)


def _leave_host() -> str:
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        number = ctypes.get_errno()
        raise OSError(number, f"no network namespace can be created: {os.strerror(number)}")
    return f"/proc/{os.readlink('/proc/thread-self')}/ns/net"
