"""The store of a lab: a SQLite file that all processes share, or a real server beside the hosts.

The server listens in the fabric, where the agents reach it over the underlay as in a cluster. A relay
connects the rest of the machine; the lab's own frontend reaches etcd directly, by a unix socket.
"""

import asyncio
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from plait.lab import relay
from plait.lab.errors import LabError
from plait.lab.journal import Journal
from plait.lab.processes import Process, spawn
from plait.lab.recipes import RECIPES, Member
from plait.lab.settings import Settings
from plait.lab.waiting import WaitedInVain, wait_until
from plait.runtime.tasks import closed_after
from plait.store.api import Store, StoreError
from plait.store.open import open_store
from plait.store.url import Address

CLIENT_PORT = 2379
"""The first member's port. Each member has two: one for clients, and the next one for its peers."""
ETCD_PORT = CLIENT_PORT
"""Servers of other kinds listen there, too."""
_ETCD = "etcd"
START_TIMEOUT_S = 120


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

        wait_until(
            serves, f"etcd serves clients, see {self._log}", timeout_s=30, of=self._journal.processes()
        )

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


class Storage:
    """Starts and stops the server of a lab's store; a SQLite file needs none."""

    def __init__(self, settings: Settings, *, directory: Path, journal: Journal) -> None:
        self._settings = settings
        self._journal = journal
        self._directory = directory / settings.store
        self._log = directory / f"{settings.store}.log"
        numbers = range(settings.members if settings.store == _ETCD else 0)
        self.members = [EtcdMember(each, settings, directory=directory, journal=journal) for each in numbers]

    def start(self) -> None:
        """Start the servers that don't run, with their earlier data, and wait until they serve."""
        if self._settings.store == _ETCD:
            stopped = [each for each in self.members if each.process is None]
            for member in stopped:
                member.launch()
            for member in stopped:
                member.wait_serves()
        elif self._settings.store in RECIPES:
            self.serve(self._settings.store, ETCD_PORT)
            wait_served(self._settings.store_url)

    def serve(self, kind: str, port: int) -> str:
        """Start a server of one of the `RECIPES` in the fabric, and return its URL for hosts."""
        member = Member(self._directory.with_name(kind), self._settings.underlay_address(0), ((port, 0, 0),))
        member.data.mkdir(mode=0o700, parents=True, exist_ok=True)
        log, fabric = self._log.with_stem(kind), self._settings.fabric
        spawn(RECIPES[kind](member), name=kind, journal=self._journal.path, log=log, namespace=fabric)
        return f"{kind}://{member.address}"

    def open_to_outside(self, listener: socket.socket) -> None:
        """Forward connections to `listener`, a socket outside the lab, to the server."""
        address, log = self._settings.underlay_address(0), self._log.with_name("relay.log")
        relay.start(
            listener, address, ETCD_PORT, namespace=self._settings.fabric, journal=self._journal.path, log=log
        )

    def open(self) -> Store:
        """Open the store as a frontend on a host does, by a connection that is no slower than a host's."""
        if self._settings.store != _ETCD:
            return open_store(self._settings.store_url)
        from plait.store.etcd.driver import EtcdStore

        return EtcdStore([f"unix:{each.socket}" for each in self.members])

    def stop(self, number: signal.Signals = signal.SIGKILL) -> None:
        """End the servers. Raises LabError if none runs, or if the store is a file."""
        names = [each.name for each in self.members] or [self._settings.store]
        running = [each for each in self._journal.processes() if each.name in names]
        if not running:
            raise LabError(
                f"no etcd runs in lab {self._settings.name!r}, its store is {self._settings.store}"
            )
        for process in running:
            # PostgreSQL's sessions outlive a killed server for a while; SIGQUIT ends all, as a crash does.
            process.kill(signal.SIGQUIT if self._settings.store == "postgresql" else number)


def wait_served(url: str) -> None:
    """Wait until the store takes a commit. Raises LabError with the last reason."""
    reasons: list[StoreError] = []

    async def serves() -> bool:
        async with closed_after(open_store(url)) as store:
            try:
                await store.commit([], [])
            except StoreError as error:
                reasons.append(error)
                return False
        return True

    # The caller's thread may have an event loop.
    with ThreadPoolExecutor(1) as thread:
        try:
            wait_until(lambda: thread.submit(asyncio.run, serves()).result(), url, timeout_s=START_TIMEOUT_S)
        except WaitedInVain:
            raise LabError(f"the store does not serve: {reasons[-1]}") from None
