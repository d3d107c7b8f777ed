"""The reference application, examples/shop, on rented servers that are configured as by `plait cluster init`.

    with rented_servers() as servers, Shop(servers).running() as shop:
        assert shop.buy("tea")["state"] == "paid"

Visitors, the DNS server, the CA and the payment provider are on the lab's far machine, which has no route
out of the lab.
"""

import json
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer
from typing import Any

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.containers import logs
from tests.lab.reference.images import EXAMPLE, load_images, missing_files
from tests.support.compose import WITH_COMPOSE
from tests.support.daemons.caddy import Answer, Browser, LabProxy
from tests.support.daemons.pebble import Pebble

from plait.diagnose.status import overview
from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.errors import CommandError, LabError, require
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import WaitedInVain, wait_until
from plait.model.networks.host_address import RESOLVERS

HOST_NAME, PAYMENT_NAME = "shop.example.com", "pay.example.net"
PUBLISHED_PORT = 8080
AGENT_OPTIONS = {"docker": True, "dns_upstreams": FAR_V4}
"""A test that restarts an agent passes these again."""

SPREAD = {"db": "h1", "cache": "h1", "api": "h2", "worker": "h2", "web": "h1"}
"""The host of each service, such that every connection between services crosses hosts."""
TOGETHER = dict.fromkeys(SPREAD, "h1")
_TIERS = (("db", "cache"), ("api", "worker"), ("web",))
"""The order of `depends_on`, which Compose can't follow across hosts."""


class Servers:
    """Hosts with Docker and the shop's images. h1 has the HTTPS proxy.

    `ca.records` is the public DNS. `payers`: the source address of each request to the payment provider.
    """

    def __init__(self, lab: Lab, ca: Pebble, payers: list[str], docker_dns: Sequence[str]) -> None:
        self.lab, self.ca, self.payers = lab, ca, payers
        self.browser = Browser(lab, ca)
        ca.records |= {HOST_NAME: lab.host("h1").address, PAYMENT_NAME: FAR_V4}
        lab.start_agents(timeout_s=120, **AGENT_OPTIONS)
        for host in lab.hosts.values():
            Engine(host).configuration.write_text(json.dumps({"dns": docker_dns}))
        self.engines = start_engines(lab.hosts.values())
        self.proxy = LabProxy(lab.host("h1"), ca)
        self.proxy.set_up()
        load_images(self.engines.values(), lab.directory)

    def plait(self, *arguments: str, host: str = "h1") -> str:
        """Return the output of a command. Raises CommandError."""
        return self.lab.host(host).run(plait_command(), *arguments)

    def problems(self) -> list[str]:
        """Return the problems that `plait status` lists."""
        verdict = self.lab.frontend.run(lambda intent: overview(intent.store)).verdict
        return [f"{problem.kind} {problem.name}: {problem.text}" for problem in verdict]

    def wait_until_well(self) -> None:
        try:
            wait_until(lambda: not self.problems(), "all is well", timeout_s=40, every_s=0.2)
        except WaitedInVain:
            pytest.fail(f"problems remain: {self.problems()}")


class Shop:
    """The Compose project. `hosts`: by service. `driver`: "plait", or "bridge" for Docker's own networks.

    `override` is merged into compose.yaml as a further file.
    """

    def __init__(
        self,
        servers: Servers,
        hosts: Mapping[str, str] = SPREAD,
        *,
        driver: str = "plait",
        override: Mapping[str, Any] | None = None,
    ) -> None:
        self.servers, self.hosts = servers, dict(hosts)
        self._files = [f"--file={EXAMPLE / 'compose.yaml'}"]
        if override:
            self._add_file("compose.test.yaml", json.dumps(override))
        if driver == "plait":
            resolved = servers.lab.directory / "compose.resolved.yaml"
            resolved.write_text(self.compose("h1", "--profile=*", "config"))
            command = (*WITH_COMPOSE, plait_command(), "docker", "override", f"--file={resolved}")
            self._add_file("compose.plait.yaml", servers.lab.host("h1").run(*command))

    @contextmanager
    def running(self) -> Iterator["Shop"]:
        """Run the shop during the block, and then remove it with its data."""
        try:
            self.up()
            yield self
        finally:
            self.print_logs()
            self.down()

    def up(self) -> None:
        """Start all services, and wait until they are healthy."""
        if len(set(self.hosts.values())) == 1:
            self.compose(self.hosts["web"], "up", "--wait")
            return
        for tier in _TIERS:
            for host in sorted({self.hosts[service] for service in tier}):
                services = [service for service in tier if self.hosts[service] == host]
                self.compose(host, "up", "--wait", "--no-deps", *services)

    def down(self) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: self.compose(host, "down", "--volumes"), self.servers.engines))

    def compose(self, host: str, *arguments: str) -> str:
        """Return the output of `docker compose` on a host. Raises CommandError."""
        env = {"PAYMENT_URL": f"http://{PAYMENT_NAME}/", "SHOP_HOST": HOST_NAME}
        return self.servers.engines[host].compose(*self._files, *arguments, env=env, timeout_s=120)

    def engine(self, service: str) -> Engine:
        return self.servers.engines[self.hosts[service]]

    def inspect(self, service: str) -> dict[str, Any]:
        return self.engine(service).ask("GET", f"/containers/{container_of(service)}/json")

    def run(self, service: str, *command: str) -> str:
        """Return the output of a command in a container; all have curl and getent. Raises CommandError."""
        return self.engine(service).docker("exec", container_of(service), *command)

    def request(self, path: str, body: bytes | None = None, *, port: int = PUBLISHED_PORT) -> Answer:
        """Send a visitor's request to the published port, or with port 443 to the proxy."""
        host = self.servers.lab.host(self.hosts["web"] if port == PUBLISHED_PORT else "h1")
        return self.servers.browser.request(HOST_NAME, host.address, path, port=port, body=body)

    def buy(self, item: str, *, port: int = PUBLISHED_PORT) -> dict[str, Any]:
        """Place an order, and return it once the worker has handled it. No failed request is repeated."""
        placed = self.request("/api/orders", item.encode(), port=port)
        assert placed.status == 201, placed

        def handled_order() -> dict[str, Any]:
            answer = self.request(f"/api/orders/{json.loads(placed.body)['id']}", port=port)
            assert answer.status == 200, answer
            order = json.loads(answer.body)
            return {} if order["state"] == "new" else order

        return wait_until(handled_order, "the worker has handled the order", timeout_s=30, every_s=0.1)

    def print_logs(self) -> None:
        """Print the end of each container's output, which pytest shows with a failure."""
        for service in self.hosts:
            with suppress(CommandError):
                print(f"-- {service}\n{logs(self.engine(service), container_of(service))[-1000:]}")

    def _add_file(self, name: str, text: str) -> None:
        (file := self.servers.lab.directory / name).write_text(text)
        self._files.append(f"--file={file}")


def container_of(service: str) -> str:
    return f"shop-{service}-1"


@contextmanager
def rented_servers(docker_dns: Sequence[str] = (*RESOLVERS, FAR_V4)) -> Iterator[Servers]:
    """Yield two hosts with one public address each, in a new lab."""
    try:
        require("dockerd", "docker", "caddy", "pebble", "openssl")
    except LabError as error:
        pytest.skip(str(error))
    if missing := missing_files():
        pytest.skip(f"{', '.join(missing)} not found: make setup")
    with (
        Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab,
        Pebble(lab).running() as ca,
        _payment_provider(lab) as payers,
    ):
        yield Servers(lab, ca, payers, docker_dns)


@contextmanager
def _payment_provider(lab: Lab) -> Iterator[list[str]]:
    """Serve HTTP on the far machine, and yield the growing list of the clients' addresses."""
    payers: list[str] = []

    class Payments(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            payers.append(self.client_address[0])
            self.wfile.write(b"HTTP/1.0 204 No Content\r\n\r\n")

    with netns.inside(lab.provider.far, lambda: TCPServer((FAR_V4, 80), Payments)) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield payers
        finally:
            server.shutdown()
            thread.join()
