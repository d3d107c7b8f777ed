"""`plait api` on h1 of a lab, and `plait forward` on a laptop beside the hosts, which has only a token."""

import hashlib
import json
import random
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from tests.support.daemons.api import ApiServer, api_server

from plait.api.access import tokens
from plait.api.access.tokens import Caller, Role
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.runtime import own_modules

PATIENCE_S = 60
PLAIT = (sys.executable, "-m", "plait.cli.main")
_numbers = count(1)


class Forward:
    """A running `plait forward` with one local port, in `namespace`."""

    def __init__(self, namespace: str, process: subprocess.Popen, errors: Path) -> None:
        self.namespace, self.process, self._errors = namespace, process, errors
        line = process.stdout.readline()
        assert line, self.errors
        self.row = json.loads(line)
        self.port = self.row["local_port"]

    @property
    def errors(self) -> list[str]:
        return self._errors.read_text().splitlines()

    def connect(self) -> socket.socket:
        return netns.inside(
            self.namespace, lambda: socket.create_connection(("127.0.0.1", self.port), PATIENCE_S)
        )

    def redis(self, *words: str) -> str:
        command = ["ip", "netns", "exec", self.namespace, "redis-cli", "-p", str(self.port), *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S).stdout.strip()

    def reported(self, text: str) -> None:
        wait_until(lambda: any(text in line for line in self.errors), f"a line with {text!r}")


class Site:
    def __init__(self, lab: Lab, server: ApiServer) -> None:
        self.lab, self.server = lab, server

    def token(self, *, expires_at: float | None = None) -> tuple[str, str]:
        """Return the name and the text of a new member's token."""
        caller = Caller(f"ana-{next(_numbers)}", Role.MEMBER, "default")
        made = self.lab.frontend.run(
            lambda intent: tokens.create(intent.store, caller, expires_at=expires_at)
        )
        return caller.name, made[1]

    def laptop(self, token: str = "") -> dict[str, str]:
        certificate = str(self.server.folder / "api.crt")
        return {
            "PLAIT_SERVER": self.server.url,
            "PLAIT_CA": certificate,
            "PLAIT_TOKEN": token or self.token()[1],
        }

    @contextmanager
    def forward(self, target: str, env: dict[str, str] | None = None, *, on: str = "") -> Iterator[Forward]:
        """Forward a free port inside the block, on the laptop or `on` a host; then end it by Ctrl-C."""
        errors = self.server.folder / f"forward-{next(_numbers)}.log"
        namespace, command, environment = self._command(f"0:{target}", env, on)
        with (
            errors.open("w") as file,
            subprocess.Popen(
                # gRPC, the client of etcd, aborts in the fork that a `preexec_fn` needs.
                ["env", "--default-signal=INT", *command],
                env=environment,
                stdout=subprocess.PIPE,
                stderr=file,
            ) as process,
        ):
            try:
                yield (running := Forward(namespace, process, errors))
                process.send_signal(signal.SIGINT)
                assert process.wait(PATIENCE_S) == 130
                assert running.errors[-1] == "plait: interrupted"
                assert all(line.startswith("plait: ") for line in running.errors if line), running.errors
            finally:
                process.kill()

    def refusal(self, target: str, env: dict[str, str] | None = None, *, on: str = "") -> str:
        """Return the one line of a command that does not start."""
        _, command, environment = self._command(f"0:{target}", env, on)
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_S)
        assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1), done.stderr
        return done.stderr

    def audited(self, token: str, number: int) -> list[dict]:
        """Return a token's lines of the audit log, as soon as there are that many."""

        def read() -> list[dict]:
            lines = (self.server.folder / "audit.log").read_text().splitlines()
            return [entry for entry in map(json.loads, lines) if entry["who"] == token]

        wait_until(lambda: len(read()) >= number, f"{number} lines in the audit log")
        return read()

    def _command(
        self, spec: str, env: dict[str, str] | None, on: str
    ) -> tuple[str, list[str], dict[str, str]]:
        namespace = self.lab.host(on).namespace if on else self.lab.settings.fabric
        own = {name: value for name, value in own_modules.environment().items() if "PLAIT" not in name}
        own |= env or (self.lab.host(on).env if on else self.laptop())
        return namespace, ["ip", "netns", "exec", namespace, *PLAIT, "forward", spec, "-o", "json"], own


@contextmanager
def site_of(lab: Lab, folder: Path, *options: str) -> Iterator[Site]:
    h1 = lab.host("h1")
    store, listen = h1.env["PLAIT_STORE"], f"--listen={h1.address}:0"
    with api_server(store, folder, listen, *options, namespace=h1.namespace) as server:
        yield Site(lab, server)
    log = (folder / "server.log").read_text()
    assert "Traceback" not in log, log
    assert not any("the agent goes on" in host.agent_log.read_text() for host in lab.hosts.values())


@contextmanager
def redis_in(end: Endpoint, folder: Path) -> Iterator[None]:
    options = ["--bind", end.v4, "--protected-mode", "no", "--save", "", "--dir", str(folder)]
    with running(end.namespace, "redis-server", *options):
        wait_until(lambda: ":6379" in end.exec("ss", "-Hltn"), "redis listens")
        yield


@contextmanager
def running(namespace: str, *command: str) -> Iterator[None]:
    with subprocess.Popen(["ip", "netns", "exec", namespace, *command], stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def listener_in(end: Endpoint, address: str, port: int = 0) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    made = netns.inside(
        end.namespace, lambda: socket.create_server((address, port), family=family, backlog=256)
    )
    made.settimeout(PATIENCE_S)
    return made


def accepted(listener: socket.socket) -> socket.socket:
    connection, _ = listener.accept()
    connection.settimeout(PATIENCE_S)
    return connection


def assert_transfers(sender: socket.socket, receiver: socket.socket, size_bytes: int) -> None:
    """Send random bytes and a half-close; the receiver reads the same hash, and then the end."""
    data = random.Random(size_bytes).randbytes(size_bytes)

    def send() -> None:
        sender.sendall(data)
        sender.shutdown(socket.SHUT_WR)

    with ThreadPoolExecutor(1) as pool, receiver.makefile("rb") as file:
        sent = pool.submit(send)
        assert hashlib.file_digest(file, "sha256").digest() == hashlib.sha256(data).digest()
        sent.result()
