"""The kernel's count of the backends' answers in a proxy's namespace, and the checks beside it."""

import asyncio
import os
import socket
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from threading import Thread

import pytest
from tests.support.privileges import skip_unless_privileged
from tests.support.proxy_namespace import TARGET, TARGET_V6, WIRING, Namespaces, proxy_namespaces

from plait.features.https.model import BackendProtocol
from plait.features.https.proxy import namespace
from plait.features.https.proxy.answers import Answers, SiteAnswers
from plait.features.https.proxy.caddy_config import Target
from plait.features.https.proxy.checks import BackendChecks
from plait.features.https.proxy.sites import Probe
from plait.net.devices.namespaces import inside
from plait.net.ip import sysctl


class Backend(BaseHTTPRequestHandler):
    """The path is the status. The body of a GET fills many segments."""

    protocol_version = "HTTP/1.1"

    def do_HEAD(self, length: int = 0) -> None:
        self.send_response_only(int(self.path.strip("/")))
        self.send_header("Content-Length", str(length))
        self.end_headers()

    def do_GET(self) -> None:
        self.do_HEAD(200_000)
        self.wfile.write(b"5" * 200_000)


class Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6
    server_bind = TCPServer.server_bind


@pytest.fixture
def names() -> Iterator[Namespaces]:
    skip_unless_privileged()
    with (
        proxy_namespaces(f"counters-{os.getpid()}") as names,
        inside(names.backend, partial(Server, ("::", 80), Backend)) as server,
    ):
        Thread(target=server.serve_forever, args=(0.01,)).start()
        yield names
        server.shutdown()


def visit(names: Namespaces, target: Target, *statuses: int) -> None:
    with closing(HTTPConnection(*target, timeout=10)) as client:
        inside(names.proxy, client.connect)
        for status in statuses:
            client.request("GET", f"/{status}")
            assert len(client.getresponse().read()) == 200_000


@pytest.mark.parametrize("timestamps", "10")
@pytest.mark.parametrize("target", [TARGET, TARGET_V6], ids=str)
def test_each_answer_counts_once_for_its_target_also_after_a_change(names, target, timestamps: str) -> None:
    inside(names.backend, partial(sysctl.write, {"ipv4/tcp_timestamps": timestamps}))
    neighbour = TARGET._replace(port=4712)
    visit(names, target, 200, 502, 404, 500, 302)
    visit(names, neighbour, 200)
    namespace.apply(names.proxy, WIRING)
    visit(names, target, 504, 200)
    assert inside(names.proxy, namespace.answers) == {target: Answers(3, 4), neighbour: Answers(0, 1)}


@pytest.mark.parametrize(("status", "is_failing"), [(200, False), (404, False), (502, True)])
def test_a_check_is_not_counted_and_may_end_a_failure(names, status: int, is_failing: bool) -> None:
    async def check(name: str) -> BackendChecks:
        checks = BackendChecks(names.proxy, (changed := asyncio.Event()).set)
        checks.answers = SiteAnswers([name])
        checks.want({name: Probe(TARGET, 80, BackendProtocol.HTTP)})
        running = asyncio.create_task(checks.run())
        await asyncio.wait_for(changed.wait(), 10)
        running.cancel()
        return checks

    checks = asyncio.run(check(name := f"shop.example.com/{status}"))
    assert (checks.results, bool(checks.answers.failing)) == ({name: None}, is_failing)
    assert inside(names.proxy, namespace.answers) == {}
