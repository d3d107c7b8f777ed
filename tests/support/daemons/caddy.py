"""The proxies of a lab's hosts, and their clients."""

import os
import shlex
import signal
import socket
import subprocess
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

from tests.support.daemons.pebble import Pebble

from plait.lab import netns
from plait.lab.answering import family_of
from plait.lab.host import LabHost, plait_command
from plait.lab.internet.ca import DIRECTORY
from plait.lab.lab import Lab
from plait.lab.processes import Process, spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until


class LabProxy:
    """A host's proxy. The lab has no systemd, so it runs Caddy by the command that the set-up prints."""

    def __init__(self, host: LabHost, ca: Pebble) -> None:
        self.host = host
        self.folder = host.directory / "caddy"
        self.log = host.directory / "caddy.log"
        self.namespace = str(host.ask("proxy")["namespace"])
        self.options = f"--directory={self.folder}", f"--ca={DIRECTORY}", f"--ca-file={ca.certificate}"
        self._command: list[str] = []
        self._caddy: Process | None = None
        host.journal.namespace(self.namespace)

    def set_up(self, *options: str) -> str:
        """Return the command's remarks."""
        command = [plait_command(), "proxy", "setup", *self.options, *options]
        done = subprocess.run(command, env=os.environ | self.host.env, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        self._command = shlex.split(done.stderr.partition("run Caddy by: ")[2])
        if self._caddy is None:
            self.start()
        wait_until(lambda: self.state() == "ok", f"the proxy of {self.host.name} serves")
        return done.stderr

    def start(self) -> None:
        name, journal = f"caddy-{self.host.name}", self.host.journal.path
        self._caddy = spawn(self._command, name=name, journal=journal, log=self.log)

    def kill(self) -> None:
        if self._caddy is not None:
            self._caddy.kill(signal.SIGKILL)
            self._caddy = None

    def remove(self) -> None:
        self.kill()
        run((plait_command(), "proxy", "remove"), env=self.host.env)

    def state(self) -> str:
        return str(self.host.ask("proxy")["state"])

    def reloads(self) -> int:
        return self.host.agent_log.read_text().count("proxy has its configuration")


class Answer(NamedTuple):
    status: int
    body: str
    location: str | None = None
    cookie: str | None = None


class Browser:
    """A client on the provider's far machine that trusts only Pebble."""

    def __init__(self, lab: Lab, ca: Pebble) -> None:
        self._far = lab.provider.far
        self._trust = ca.trust

    def connect(self, name: str, address: str, *, port: int = 443) -> socket.socket:
        """Return a connection, with verified TLS at port 443. Raises OSError."""
        plain = netns.inside(self._far, lambda: socket.socket(family_of(address)))
        try:
            plain.settimeout(15)
            plain.connect((address, port))
            return self._trust.wrap_socket(plain, server_hostname=name) if port == 443 else plain
        except OSError:
            plain.close()
            raise

    def request(
        self,
        name: str,
        address: str,
        path: str = "/",
        *,
        port: int = 443,
        headers: dict[str, str] | None = None,
        body: bytes | None = None,
    ) -> Answer:
        """Send a GET, or a POST with a body. Status 0: the connection failed, and the body has the reason."""
        client = HTTPConnection(name)
        try:
            client.sock = self.connect(name, address, port=port)
            client.request("GET" if body is None else "POST", path, body, headers or {})
            answer = client.getresponse()
            return Answer(
                answer.status,
                answer.read().decode(),
                answer.getheader("Location"),
                answer.getheader("Set-Cookie"),
            )
        except (OSError, HTTPException) as error:
            return Answer(0, repr(error))
        finally:
            client.close()

    def soon(self, name: str, address: str, path: str = "/") -> str:
        """Return the first page of a name that is about to be served."""
        answers: list[Answer] = []

        def is_served() -> bool:
            answers.append(self.request(name, address, path))
            return answers[-1].status == 200

        wait_until(is_served, f"{address} serves {name}", timeout_s=40, every_s=0.05)
        return answers[-1].body
