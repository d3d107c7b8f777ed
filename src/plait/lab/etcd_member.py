"""One member of a lab's etcd: a process in the fabric, with ports of its own at the fabric's address."""

import socket
from pathlib import Path

from plait.lab.errors import LabError
from plait.lab.journal import Journal
from plait.lab.processes import Process, spawn
from plait.lab.settings import Settings
from plait.lab.waiting import wait_until
from plait.store.url import Address

CLIENT_PORT = 2379
"""The first member's port. Each member has two: one for clients, and the next one for its peers."""


def client_address(settings: Settings, number: int) -> Address:
    """Return where hosts reach the member `number`, counted from 0."""
    return Address(settings.underlay_address(0), CLIENT_PORT + 2 * number)


class EtcdMember:
    """The member `number`, counted from 0; `socket` is for clients outside of the fabric."""

    def __init__(self, number: int, settings: Settings, *, directory: Path, journal: Journal) -> None:
        self.name = f"etcd{number or ''}"
        self.url = f"http://{client_address(settings, number)}"
        self.socket = directory / f"frontend:{number}"
        self._number = number
        self._settings = settings
        self._journal = journal
        self._log = directory / f"{self.name}.log"

    @property
    def process(self) -> Process | None:
        return self._journal.process(self.name)

    def launch(self) -> None:
        """Start it with its earlier data; it serves once most members run."""
        # A killed etcd leaves its socket behind, and the next one does not replace it.
        self.socket.unlink(missing_ok=True)
        peers = [
            (f"lab{each or ''}", f"http://127.0.0.1:{CLIENT_PORT + 2 * each + 1}")
            for each in range(self._settings.members)
        ]
        name, peer = peers[self._number]
        command = [
            # Etcd takes no path: it makes the socket in its working directory.
            *("env", f"--chdir={self.socket.parent}", "etcd"),
            f"--name={name}",
            f"--data-dir={self.socket.with_name(self.name)}",
            f"--listen-client-urls={self.url},unix://{self.socket.name}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={','.join(map('='.join, peers))}",
            # A lab's data need not survive the machine, and its disk is shared with everything else here.
            "--unsafe-no-fsync",
        ]
        fabric = self._settings.fabric
        spawn(command, name=self.name, journal=self._journal.path, log=self._log, namespace=fabric)

    def wait_serves(self) -> None:
        """Raises LabError if it has ended."""

        def serves() -> bool:
            if self.process is None:
                raise LabError(f"etcd has ended, see {self._log}")
            return self._answers()

        wait_until(serves, f"etcd serves clients, see {self._log}", timeout_s=30)

    def _answers(self) -> bool:
        """Whether etcd answers a request. It accepts connections earlier, before most members run."""
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(1)
                connection.connect(str(self.socket))
                connection.sendall(b"GET /version HTTP/1.0\r\n\r\n")
                return connection.recv(4) == b"HTTP"
        except OSError:
            return False
