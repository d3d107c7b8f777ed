"""The hosts, proxies and clients of the tests of HTTPS, and an application that reports its requests."""

import json
import re
import socket
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from socketserver import TCPServer

from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import SERVE, start
from tests.support.daemons.caddy import Browser, LabProxy
from tests.support.daemons.pebble import Pebble

from plait.diagnose.status import overview
from plait.features.https.records import ROUTE
from plait.intent import audit
from plait.lab.engine import start_engines
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Problem
from plait.net.devices.namespaces import inside
from plait.store import keys
from plait.store.api import Snapshot

_numbers = count(1)
_LOOP_PROBE = re.compile(r"[0-9a-f]{32}\.test")
"""The query by which each host's resolver checks its upstream servers from time to time."""


class Stage:
    """Every host has Docker and a proxy."""

    def __init__(self, lab: Lab, ca: Pebble) -> None:
        self.lab, self.ca = lab, ca
        self.browser = Browser(lab, ca)
        self.proxies = {name: LabProxy(host, ca) for name, host in lab.hosts.items()}
        self.h1, self.h2 = (lab.host(each).address for each in ("h1", "h2"))
        self.unknown_names: set[str] = set()
        with ThreadPoolExecutor() as pool:
            engines = pool.submit(start_engines, lab.hosts.values())
            list(pool.map(LabProxy.set_up, self.proxies.values()))
            self.engines = engines.result()
        self._empty = self._counts()

    def name(self, address: str | None = None) -> str:
        """Return a new host name, which the DNS resolves to one host only: h1, or that of `address`."""
        name = f"shop{next(_numbers)}.example.com"
        self.ca.records[name] = address or self.h1
        return name

    def network(self, *options: str, hosts: tuple[str, ...] = ("h2",)) -> str:
        name = f"web{next(_numbers)}"
        for host in hosts:
            create_network(name, *options, self.engines[host])
        return name

    def run(self, network: str, name: str, *labels: str, host: str = "h2", port: int | None = 80) -> str:
        """Start a container with a web server at `port`, or else an idle one; return its address."""
        command = ("sleep", "600") if port is None else (*SERVE, str(port))
        options = (f"--label={each}" for each in labels)
        return start(self.engines[host], network, name, *options, command=command)

    @contextmanager
    def application(
        self, container: str, *, host: str = "h2", port: int = 80, tls: ssl.SSLContext | None = None
    ) -> Iterator[None]:
        """Serve `Application` in an idle container."""
        server = inside(
            self.engines[host].namespaces()[container], lambda: _Server(("::", port), Application)
        )
        if tls is not None:
            # A handshake in `accept` would let one silent client block all others, and the shutdown.
            server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.server_name = container
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            server.server_close()
            thread.join()

    def verdict(self) -> tuple[Problem, ...]:
        return self.lab.frontend.run(lambda intent: overview(intent.store)).verdict

    def problems(self) -> str:
        """Return the verdict of `plait status`, a line for each problem."""
        return "\n".join(f"{each.kind} {each.name}: {each.text}" for each in self.verdict())

    def wait_for_problem(self, *words: str) -> None:
        wait_until(lambda: all(each in self.problems() for each in words), f"status has {words}", every_s=0.2)

    def wait_until_well(self) -> None:
        try:
            wait_until(lambda: not self.problems(), "all is well", timeout_s=40, every_s=0.2)
        finally:
            print(self.problems())

    def clear(self, host: str) -> None:
        engine = self.engines[host]
        if containers := engine.docker("ps", "--all", "--quiet").split():
            engine.docker("rm", "--force", *containers)
        engine.docker("network", "prune", "--force")

    def check_nothing_is_left(self) -> None:
        try:
            wait_until(lambda: self._counts() == self._empty, "no route, service, port or network is left")
        finally:
            print(*self._objects(), sep="\n")
        assert self.lab.frontend.run(lambda intent: audit(intent.store)) == []
        known = (*self.ca.records, *self.unknown_names)
        # Go's resolver tries the search domains of this machine, too.
        unexpected = [
            name for name in self.ca.asked if not (name.startswith(known) or _LOOP_PROBE.fullmatch(name))
        ]
        assert not unexpected, unexpected
        self.wait_until_well()

    def _counts(self) -> list[int]:
        return [len(snapshot.items) for snapshot in self._objects()]

    def _objects(self) -> list[Snapshot]:
        prefixes = [ROUTE.prefix, keys.SERVICES, keys.PORTS, keys.ROUTERS, keys.VNIS]
        return self.lab.frontend.run(lambda intent: intent.store.snapshots(prefixes))


class _Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6

    def server_bind(self) -> None:
        """Without the look-up of its own name."""
        TCPServer.server_bind(self)


class Application(BaseHTTPRequestHandler):
    """Answers with its name and the request's headers, and keeps connections alive. A WebSocket echoes."""

    protocol_version = "HTTP/1.1"
    server: _Server

    def do_GET(self, received: bytes = b"") -> None:
        if self.headers.get("Upgrade") == "websocket":
            self.wfile.write(b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
            while data := self.connection.recv(1024):
                self.wfile.write(data)
            self.close_connection = True
            return
        body = json.dumps(
            {
                "server": self.server.server_name,
                "port": self.client_address[1],
                "path": self.path,
                "body": received[:100].decode(errors="replace"),
                "headers": self.headers.items(),
            }
        ).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

    def do_POST(self) -> None:
        self.do_GET(self.rfile.read(int(self.headers["Content-Length"])))

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""
