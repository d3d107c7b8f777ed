"""Pipes the output of a program on one host into a program on another, through the laptop's memory."""

import os
import select
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

READY = "plait-ready"
"""A command prints this line first. Before it, a login may print anything, and sudo may ask."""
_SILENCE_S = 120
_POLLS_PER_S = 10
_SSH_FAILED = 255


@contextmanager
def started(command: Sequence[bytes | str], become: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Yield a command once it is `READY`. `become`: Ansible's plugin, or None. Raises OSError."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with tempfile.TemporaryFile() as errors, subprocess.Popen(command, stderr=errors, **pipes) as process:
        try:
            said, silence, password = b"", 0, become and become.prompt and become.get_option("become_pass")
            while not said.endswith(f"{READY}\n".encode()):
                if select.select([process.stdout], [], [], 1 / _POLLS_PER_S)[0]:
                    if not (byte := process.stdout.read(1)):
                        raise OSError("the connection has ended")
                    said += byte
                elif (silence := silence + 1) > _SILENCE_S * _POLLS_PER_S:
                    raise TimeoutError(f"no answer for {_SILENCE_S} s")
                elif password and become.check_password_prompt(os.pread(errors.fileno(), 1 << 20, 0) + said):
                    process.stdin.write(f"{password}\n".encode())
                    password = None
            yield process
            process.stdin.close()
            if status := process.wait(_SILENCE_S):
                raise OSError(
                    "the connection has ended" if status == _SSH_FAILED else f"exit status {status}"
                )
        except (OSError, subprocess.TimeoutExpired) as error:
            with suppress(subprocess.TimeoutExpired):
                process.wait(1)  # Its reason may still be on the way.
            errors.seek(0)
            lines = errors.read().decode(errors="replace").splitlines()
            reasons = [line for line in lines if not line.startswith(("debug", "OpenSSH"))]
            raise OSError("; ".join((str(error), *reasons[-3:]))) from None
        finally:
            process.kill()


def pump(sender: subprocess.Popen[bytes], receiver: subprocess.Popen[bytes]) -> None:
    """Raises OSError, also if a host falls silent, because the service is down meanwhile."""
    source, sink, chunk = sender.stdout.fileno(), receiver.stdin.fileno(), b""
    os.set_blocking(sink, False)
    while any(select.select([] if chunk else [source], [sink] if chunk else [], [], _SILENCE_S)):
        if chunk:
            chunk = chunk[os.write(sink, chunk) :]
        elif not (chunk := os.read(source, 1 << 20)):
            return
    raise TimeoutError(f"no data for {_SILENCE_S} s")
