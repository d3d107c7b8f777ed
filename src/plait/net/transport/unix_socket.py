"""A unix socket for one process at a time: a second one is refused.

A lock beside the socket shows that its process runs: the kernel releases the lock when the process ends, so a
socket without a lock is a leftover and is replaced. The file's mode is 0600 and decides who may connect.
"""

import errno
import fcntl
import os
import socket
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_LONGEST_SOCKET_PATH = 107


class SocketUnusable(Exception):
    """No process can listen at this path. The message has the reason and the remedy."""


@contextmanager
def sole_owner(path: Path) -> Iterator[None]:
    """Keep other processes from listening at `path` inside the block. Raises SocketUnusable."""
    lock = path.with_name(path.name + ".lock")
    if len(os.fsencode(path)) > _LONGEST_SOCKET_PATH:
        raise SocketUnusable(
            f"socket path {path} is longer than {_LONGEST_SOCKET_PATH} bytes: choose a shorter one"
        )
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    except OSError as error:
        raise SocketUnusable(
            f"socket {path} can't be created: {error.strerror}: choose another path with option `socket`"
        ) from None
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            raise SocketUnusable(
                f"another agent answers at {path}: stop it first, or give this one another `socket`"
            ) from None
        # The lock's file stays. Otherwise two processes could hold locks on two files of one name.
        yield
    finally:
        os.close(descriptor)


@contextmanager
def bound_at(path: Path, kind: int = socket.SOCK_STREAM) -> Iterator[socket.socket]:
    """A socket that is bound there; a leftover is replaced. Raises SocketUnusable."""
    try:
        if not stat.S_ISSOCK(path.lstat().st_mode):
            raise SocketUnusable(
                f"{path} exists and is not a socket: remove it, or choose another path with option `socket`"
            )
        path.unlink()
    except FileNotFoundError:
        pass
    with socket.socket(socket.AF_UNIX, kind | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC) as bound:
        before = os.umask(0o177)
        try:
            bound.bind(os.fspath(path))
        except OSError as error:
            reason = error.strerror or errno.errorcode.get(error.errno or 0, "?")
            raise SocketUnusable(
                f"socket {path} can't be created: {reason}: choose another path with option `socket`"
            ) from None
        finally:
            os.umask(before)
        try:
            yield bound
        finally:
            with suppress(OSError):
                path.unlink()
