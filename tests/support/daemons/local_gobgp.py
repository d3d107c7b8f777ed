"""GoBGP on the loopback, for tests of its clients, and sessions without GoBGP's delay."""

import json
import socket
import subprocess
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.support.daemons.gobgp import configuration

from plait.lab.waiting import wait_until

PORT = 1790
"""Above the ports that only root may use; every daemon has an address of its own."""
_CHUNK_BYTES = 1 << 16


class LocalGobgp:
    """One daemon, at an address of 127.0.0.0/8. It only accepts connections: see `Session`."""

    def __init__(self, directory: Path, address: str, neighbours: Iterable[str], **options: Any) -> None:
        self.address = address
        self._directory = directory
        self._socket = directory / "api.sock"
        self._process: subprocess.Popen[bytes] | None = None
        directory.mkdir(parents=True)
        config = configuration(address, neighbours, port=PORT, is_passive=True, **options)
        (directory / "gobgpd.json").write_text(json.dumps(config))

    @property
    def api(self) -> str:
        """The address of its API for agents."""
        return f"unix:{self._socket}"

    def start(self) -> None:
        """Start it; returns when it answers. It ends with this process at the latest (setpriv(1))."""
        # A killed daemon leaves its socket behind, and the next one does not replace it.
        self._socket.unlink(missing_ok=True)
        with (self._directory / "gobgpd.log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    *("setpriv", "--pdeathsig", "KILL", "--"),
                    *("gobgpd", "--config-type=json", f"--config-file={self._directory / 'gobgpd.json'}"),
                    *(f"--api-hosts=unix://{self._socket}", "--pprof-disable"),
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        try:
            wait_until(
                lambda: self._socket.exists() and self.run("global"), f"GoBGP at {self.address} answers"
            )
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def run(self, *command: str) -> str:
        """Return the output of `gobgp`; "" if it fails."""
        asked = subprocess.run(
            ["gobgp", "--target", f"unix://{self._socket}", *command],
            capture_output=True,
            text=True,
            check=False,
        )
        return "" if asked.returncode else asked.stdout

    def established(self) -> set[str]:
        """The addresses of neighbours with an established session."""
        return {line.split()[0] for line in self.run("neighbor").splitlines() if "Establ" in line}


class Session:
    """Joins two daemons by a connection to each. GoBGP itself waits 5 to 10 s before it connects."""

    def __init__(self, one: LocalGobgp, other: LocalGobgp) -> None:
        (to_one, says_one), (to_other, says_other) = _call(other, one), _call(one, other)
        self._ends = (to_one, to_other)
        to_other.sendall(says_one)
        to_one.sendall(says_other)
        for source, sink in (self._ends, self._ends[::-1]):
            threading.Thread(target=_pour, args=(source, sink), daemon=True).start()
        wait_until(lambda: other.address in one.established(), f"{one.address} speaks with {other.address}")

    def cut(self) -> None:
        """Both daemons lose their neighbour at once."""
        for end in self._ends:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def _call(caller: LocalGobgp, called: LocalGobgp) -> tuple[socket.socket, bytes]:
    """Return a connection, and its first message. After a loss a daemon refuses the neighbour for a
    second."""

    def attempt() -> tuple[socket.socket, bytes] | None:
        # Its API answers a moment before it accepts neighbours.
        with suppress(ConnectionError):
            end = socket.create_connection((called.address, PORT), source_address=(caller.address, 0))
            with suppress(ConnectionError):
                if greeting := end.recv(_CHUNK_BYTES):
                    return end, greeting
            end.close()
        return None

    answered = wait_until(attempt, f"{called.address} takes a call", every_s=0.05)
    assert answered is not None
    return answered


def _pour(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(_CHUNK_BYTES):
            sink.sendall(data)
    for end in (source, sink):
        with suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
