"""Docker's socket is not used while a connection would make systemd start Docker."""

import select
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from plait.net.docker.activation import EngineSocket
from plait.net.http.http_server import HttpResponse
from plait.net.http.unix_http import serving, whole


@contextmanager
def holder(program: Path, listener: socket.socket) -> Iterator[subprocess.Popen[bytes]]:
    """A process of that name that holds the listener, closes it after a line of input, and goes on."""
    program.symlink_to(shutil.which("bash") or "bash")
    script = f"echo; read; exec {listener.fileno()}>&-; echo; read"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([program, "-c", script], pass_fds=[listener.fileno()], **pipes) as process:
        process.stdout.readline()
        yield process


async def test_no_connection_is_made_once_dockerd_has_closed_the_listener_of_systemd(tmp_path: Path) -> None:
    path = tmp_path / "docker.sock"
    engine = EngineSocket(path)

    async def answer(target: str, body: bytes) -> HttpResponse:
        return HttpResponse(200, body)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        with holder(tmp_path / "systemd", listener), holder(tmp_path / "dockerd", listener) as dockerd:
            assert not engine.would_start()
            dockerd.stdin.write(b"\n")
            dockerd.stdout.readline()
            assert engine.would_start()
            with pytest.raises(ConnectionRefusedError, match="would start it"):
                await anext(engine.listen("GET", "/events"))
            assert not select.select([listener], [], [], 0)[0], "no connection waits"
    path.unlink()
    async with serving(path, answer):
        assert await whole(engine.listen("POST", "/echo", b"{}"), "/echo") == b"{}", "without systemd"
