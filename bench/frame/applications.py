"""Open connections to real servers, on which `replay.c` repeats one request."""

import shutil
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from frame.counting import REQUEST, STREAM, Contender
from plait.lab import netns
from plait.lab.waiting import wait_until

BARE_PORT = 7001
_NGINX = f"""daemon off; master_process off; pid nginx.pid; events {{}}
http {{ access_log off; keepalive_requests 1000000; keepalive_timeout 1h;
    server {{ listen 8000; return 200 {"x" * 600}; }} }}"""
_TABLE = "create table t (k int primary key, v text); insert into t select generate_series(1, 1000), 'value'"
_AS_NOBODY = "setpriv --reuid nobody --regid nogroup --clear-groups"


def _message(kind: bytes, body: bytes) -> bytes:
    """Return a message of PostgreSQL's protocol 3.0."""
    return kind + struct.pack("!I", len(body) + 4) + body


class Application(NamedTuple):
    """`opening` is sent once. Each request has so many `units`."""

    what: str
    port: int
    request: bytes
    opening: tuple[bytes, ...] = ()
    requests: int = 200
    units: int = 1


APPLICATIONS = (
    Application(REQUEST.what, BARE_PORT, bytes(64)),
    Application("Redis: GET", 6379, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", (b"SET k value\r\n",)),
    Application("nginx: 600 bytes", 8000, b"GET / HTTP/1.1\r\nHost: web\r\n\r\n"),
    Application(
        "PostgreSQL: a row by its key",
        5432,
        _message(b"Q", b"execute one(7)\0"),
        (
            _message(b"", b"\0\3\0\0user\0postgres\0\0"),
            _message(b"Q", b"prepare one as select v from t where k = $1\0"),
        ),
    ),
    Application(STREAM.what, BARE_PORT, bytes(1_500_000), requests=4, units=1_500_000),
)


class Conversation(NamedTuple):
    application: Application
    answer_bytes: int
    descriptors: list[int]

    def count(self, replay: Path) -> float:
        """Return the instructions for a unit."""
        application = self.application
        command = [replay, *map(str, (application.requests, self.answer_bytes, *self.descriptors))]
        return (
            int(subprocess.check_output(command, input=application.request, pass_fds=self.descriptors))
            / application.units
        )


def _postgresql() -> Path:
    return max(Path("/usr/lib/postgresql").glob("*/bin"))


def create_database(folder: Path) -> None:
    """This would take minutes in the emulated machine."""
    shutil.chown(folder, "nobody")
    script = f"""{_AS_NOBODY} {_postgresql()}/initdb -N -A trust -U postgres --wal-segsize 1 --locale C .
        echo "{_TABLE}" | {_AS_NOBODY} {_postgresql()}/postgres --single -D . postgres
        echo host all all all trust >>pg_hba.conf"""
    subprocess.run(["sh", "-ec", script], cwd=folder, check=True, stdout=subprocess.DEVNULL)


def start_servers(namespace: str, database: Path, stack: ExitStack) -> None:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    subprocess.run(["cp", "-aT", database, folder], check=True)
    (folder / "nginx.conf").write_text(_NGINX)
    for command in (
        "redis-server --protected-mode no --hz 1",
        f"nginx -p {folder} -c nginx.conf",
        f"{_AS_NOBODY} {_postgresql()}/postgres -D . -k . -h 0.0.0.0 -F -B 1MB -c autovacuum=off"
        " -c dynamic_shared_memory_type=mmap -c log_min_messages=panic",
    ):
        start = partial(subprocess.Popen, command.split(), cwd=folder, stdout=subprocess.DEVNULL)
        stack.callback(stack.enter_context(netns.inside(namespace, start)).terminate)

    def is_ready() -> bool:
        with suppress(FileNotFoundError):
            return "ready" in (folder / "postmaster.pid").read_text()
        return False

    wait_until(is_ready, "PostgreSQL has started", every_s=0.1)


def connect(contender: Contender, stack: ExitStack) -> Iterator[Conversation]:
    """Yield a connection to each application of a contender with one server."""
    client, server = contender.namespaces
    with netns.inside(server, partial(socket.create_server, ("", BARE_PORT))) as listener:
        for application in APPLICATIONS:
            dial = partial(socket.create_connection, (contender.address, application.port))
            own = stack.enter_context(netns.inside(client, dial))
            own.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if application.port == BARE_PORT:
                accepted = stack.enter_context(listener.accept()[0])
                yield Conversation(application, 64, [own.fileno(), accepted.fileno()])
                continue
            for message in (*application.opening, application.request):
                own.sendall(message)
                own.recv(1, socket.MSG_PEEK)
                time.sleep(0.1)  # The rest of the answer arrives.
                answer = own.recv(65536)
            assert b"value" in answer or b"200 OK" in answer, answer
            yield Conversation(application, len(answer), [own.fileno()])
