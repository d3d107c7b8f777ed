"""Other programs: `run` waits for one with a timeout, and `launch` starts one that outlives this process.

Async callers run `run` in a thread. asyncio's own subprocesses end with the loop, and a task that is
cancelled while it starts one with pipes may wait for ever.
"""

import errno
import socket
import subprocess
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from plait.runtime.own_modules import environment

Child = subprocess.Popen[bytes]


@dataclass(frozen=True, slots=True)
class Result:
    returncode: int
    stdout: str
    stderr: str

    @property
    def last_error(self) -> str:
        """The last line of the error output; "" if there is none."""
        return self.stderr.strip().rpartition("\n")[2].strip()


def run(
    *command: str,
    stdin: str = "",
    timeout_s: float = 60,
    env: Mapping[str, str] | None = None,
    cwd: Path | str | None = None,
    new_session: bool = False,
) -> Result:
    """Run a program to its end, whatever its exit code. It never reads this process's standard input.

    Raises OSError if it can't be started, and its subclass TimeoutError after killing one that hangs.
    """
    try:
        done = subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            errors="replace",
            check=False,
            timeout=timeout_s,
            env=env,
            cwd=cwd,
            start_new_session=new_session,
        )
    except subprocess.TimeoutExpired:
        raise TimeoutError(errno.ETIMEDOUT, f"timed out after {timeout_s:g} seconds", command[0]) from None
    return Result(done.returncode, done.stdout, done.stderr)


def lines(*command: str, env: Mapping[str, str] | None = None, cwd: Path | None = None) -> Iterator[str]:
    """Yield both outputs of a program while it runs, however long. Raises OSError, also if it fails."""
    pipes = subprocess.DEVNULL, subprocess.PIPE, subprocess.STDOUT
    with subprocess.Popen(command, -1, None, *pipes, errors="replace", env=env, cwd=cwd) as child:
        yield from (line.rstrip("\n") for line in child.stdout or ())
    if child.returncode:
        raise ChildProcessError(f"exit status {child.returncode}")


@contextmanager
def connected(*command: str) -> Iterator[socket.socket]:
    """Run a program during the block, and yield a socket to its input and output. Raises OSError."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        descriptor = theirs.fileno()
        with subprocess.Popen(
            command, stdin=descriptor, stdout=descriptor, stderr=subprocess.DEVNULL
        ) as child:
            theirs.close()
            try:
                yield ours
            finally:
                child.kill()


def launch_daemon(*command: str, log: Path) -> Child:
    """Start another's daemon in its own session, without our environment and its secrets. Raises OSError."""
    with log.open("ab") as output:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True, env={}
        )


def launch(*command: str, descriptors: Collection[int] = ()) -> Child:
    """Start one of Plait's modules in its own session, where Ctrl-C does not reach it. Raises OSError."""
    return subprocess.Popen(
        command, pass_fds=descriptors, stdin=subprocess.DEVNULL, start_new_session=True, env=environment()
    )
