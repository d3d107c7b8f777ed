"""MariaDB on a socket in the lab's folder, without users and passwords."""

import signal
from pathlib import Path

import pymysql

from plait.lab.errors import LabError
from plait.lab.journal import Journal
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

_NAME = "mariadb"


class Database:
    def __init__(self, directory: Path, journal: Journal) -> None:
        self._data = directory / "mariadb"
        self._socket = directory / "mariadb.sock"
        self._log = directory / "mariadb.log"
        self._journal = journal

    def start(self) -> None:
        """Start the server, with its earlier data if there are any, and wait until it answers."""
        self._data.mkdir(exist_ok=True)
        self._socket.unlink(missing_ok=True)
        process = spawn(
            [
                "mariadbd",
                "--no-defaults",
                f"--datadir={self._data}",
                f"--socket={self._socket}",
                "--user=root",
                "--skip-networking",
                "--skip-grant-tables",
                "--max-connections=500",
                "--innodb-log-file-size=16M",
                # The data need not survive the machine.
                "--innodb-flush-log-at-trx-commit=0",
            ],
            name=_NAME,
            journal=self._journal.path,
            log=self._log,
        )

        def answers() -> bool:
            if not process.alive:
                raise LabError(f"mariadbd has ended, see {self._log}")
            return self._socket.exists()

        wait_until(answers, f"MariaDB answers, see {self._log}")

    def create(self, name: str) -> str:
        """Make an empty database and return its URL for SQLAlchemy."""
        with pymysql.connect(unix_socket=str(self._socket), user="root") as connection:
            connection.cursor().execute(f"CREATE DATABASE {name} CHARACTER SET utf8mb4")
        return f"mysql+pymysql://root@localhost/{name}?charset=utf8mb4&unix_socket={self._socket}"

    def execute(self, name: str, statement: str) -> None:
        """Run a statement in the database `name`."""
        with pymysql.connect(unix_socket=str(self._socket), user="root", database=name) as connection:
            connection.cursor().execute(statement)
            connection.commit()

    def kill(self, number: signal.Signals = signal.SIGKILL) -> None:
        process = self._journal.process(_NAME)
        if process is None:
            raise LabError("MariaDB does not run: start it first")
        process.kill(number)
