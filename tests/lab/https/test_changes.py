"""Requests and WebSockets while backends and host names come and go."""

import json
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from tests.lab.docker.containers import start, taking
from tests.lab.docker.test_rolling_updates import CHECKED, SERVER, address_of
from tests.lab.host_uplink.conftest import plait
from tests.lab.https.stage import Stage
from tests.support.daemons.caddy import Answer

from plait.features.https.caddyfile import installed_version
from plait.features.https.proxy.addresses import dialled_ports
from plait.lab.image import PAGE
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

UPDATES = 20
POSTED = "/cgi-bin/order"
WITH_CGI = (
    f"busybox mkdir /cgi-bin; echo '#!/bin/sh\ncat >/dev/null; echo; cat /index.html' >{POSTED}; "
    f"busybox chmod +x {POSTED}"
)


@contextmanager
def requests(stage: Stage, name: str) -> Iterator[Counter[Answer]]:
    """Count the answers to GET at one proxy, and at the other to POST, which no proxy may repeat."""
    answers, is_done = Counter[Answer](), threading.Event()

    def ask(address: str, path: str, body: bytes | None) -> list[Answer]:
        return [stage.browser.request(name, address, path, body=body) for _ in iter(is_due, False)]

    def is_due() -> bool:
        return not is_done.wait(0.05)

    for address in (stage.h1, stage.h2):
        stage.browser.soon(name, address)
    with ThreadPoolExecutor() as pool:
        asking = pool.submit(ask, stage.h1, "/", None), pool.submit(ask, stage.h2, POSTED, b"order")
        try:
            yield answers
        finally:
            is_done.set()
    answers.update(each for client in asking for each in client.result())
    print(answers)


def test_rolling_updates_lose_no_request_and_reload_no_proxy(stage: Stage) -> None:
    name, web, hosts = stage.name(), stage.network(hosts=("h1", "h2")), list(stage.engines.values())

    def release(number: int) -> None:
        engine, options = hosts[number % 2], (*CHECKED, "--stop-signal=TERM", f"--label=plait.http={name}")
        start(engine, web, f"v{number}", *options, command=("sh", "-c", f"{WITH_CGI}; {SERVER}"))
        wait_until(
            lambda: f"v{number}" in taking(stage.lab, name.replace(".", "_")), "the release is healthy"
        )

    release(0)
    with requests(stage, name) as answers:
        before = [each.reloads() for each in stage.proxies.values()]
        for number in range(UPDATES):
            release(number + 1)
            hosts[number % 2].docker("stop", f"v{number}")
    assert answers.keys() == {Answer(200, PAGE.decode())}
    assert answers.total() > UPDATES
    assert [each.reloads() for each in stage.proxies.values()] == before


def websocket(stage: Stage, name: str) -> socket.socket:
    opened = stage.browser.connect(name, stage.h1)
    opened.sendall(
        f"GET / HTTP/1.1\r\nHost: {name}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n".encode()
    )
    assert opened.recv(1024).startswith(b"HTTP/1.1 101")
    return opened


def echoes(opened: socket.socket) -> bool:
    opened.sendall(b"ping")
    return opened.recv(1024) == b"ping"


def test_a_drained_backend_keeps_its_websocket_and_gets_no_request(lab, stage: Stage) -> None:
    name, other, web = stage.name(), stage.name(), stage.network()
    labels = "plait.service=shop:80", f"plait.http={name}"
    stage.run(web, "old", *labels, port=None)
    stage.run(stage.network(), "neighbour", f"plait.http={other}")

    def server() -> str:
        return str(json.loads(stage.browser.soon(name, stage.h1))["server"])

    with stage.application("old"):
        assert server() == "old"
        stage.browser.soon(other, stage.h1)  # A new name reloads Caddy, so it must come before the WebSocket.
        stage.wait_until_well()
        with websocket(stage, name) as opened:
            stage.run(web, "new", *labels, port=None)
            with stage.application("new"):
                plait(lab.host("h1"), "backend", "drain", "shop", "old")
                wait_until(lambda: {server() for _ in range(20)} == {"new"}, "only the new one gets requests")
            assert echoes(opened)

            # A neighbour's restart deletes its route and its service, and creates both again.
            stage.engines["h2"].docker("stop", "neighbour")
            wait_until(lambda: stage.browser.request(other, stage.h1).status == 502, "the neighbour is gone")
            assert "not available" in stage.browser.request(other, stage.h1).body
            stage.engines["h2"].docker("start", "neighbour")
            stage.browser.soon(other, stage.h1)
            assert echoes(opened)

            stage.run(web, "third", f"plait.http={(third := stage.name())}")
            stage.browser.soon(third, stage.h1)
            assert installed_version() < (2, 7) or echoes(opened)


def test_releases_with_other_ports_lose_no_request_and_reload_no_proxy(stage: Stage) -> None:
    """The container's port changes, then the service's, and then that release is taken back."""
    name, web, engine = stage.name(), stage.network(), stage.engines["h2"]

    def release(number: int, ports: str) -> None:
        port = ports.rpartition(":")[2]
        labels = f"--label=plait.service=shop:{ports}", f"--label=plait.http={name}:{port}"
        options = (*CHECKED, f"--health-cmd=wget -qO- http://127.0.0.1:{port}/", "--stop-signal=TERM")
        script = f"{WITH_CGI}; {SERVER.replace('-p 80', f'-p {port}')}"
        start(engine, web, f"v{number}", *labels, *options, command=("sh", "-c", script))
        wait_until(lambda: f"v{number}" in taking(stage.lab, "shop"), "the release is healthy")

    release(0, "80:3000")
    with requests(stage, name) as answers:
        before = [each.reloads() for each in stage.proxies.values()]
        for number, ports in enumerate(("80:4000", "5000", "80:4000")):
            release(number + 1, ports)
            engine.docker("stop", f"v{number}")
            stage.wait_until_well()
    assert answers.keys() == {Answer(200, PAGE.decode())}
    assert [each.reloads() for each in stage.proxies.values()] == before


def test_a_websocket_outlives_a_release_with_another_port(stage: Stage) -> None:
    name, web = stage.name(), stage.network()
    stage.run(web, "old", f"plait.http={name}:3000", port=None)
    with stage.application("old", port=3000):
        stage.browser.soon(name, stage.h1)
        with websocket(stage, name) as opened:
            stage.run(web, "new", f"plait.http={name}:4000", port=4000)
            wait_until(lambda: stage.browser.soon(name, stage.h1) == PAGE.decode(), "the new one answers")
            assert echoes(opened)


def test_a_websocket_outlives_the_last_container_on_the_host_of_its_proxy(lab, stage: Stage) -> None:
    name, web = stage.name(), stage.network(hosts=("h1", "h2"))
    stage.run(web, "app", f"plait.http={name}", port=None)
    forgotten = f'to its host as {stage.run(web, "last", host="h1")}"'
    with stage.application("app"):
        stage.browser.soon(name, stage.h1)
        with websocket(stage, name) as opened:
            stage.engines["h1"].docker("rm", "--force", "last")
            wait_until(lambda: forgotten in lab.host("h1").agent_log.read_text(), "connections are flushed")
            stage.wait_until_well()
            # The client's next packet would hide a flush, because there is only one backend to choose.
            tracked = lab.host("h1").switch.appctl("dpctl/dump-conntrack").splitlines()
            service = address_of(lab, name.replace(".", "_"))
            assert any(f"dst={service}," in line and "ESTABLISHED" in line for line in tracked)
            assert echoes(opened)


def test_commands_change_the_port_of_a_service_and_lose_no_request(lab, stage: Stage) -> None:
    name, web, h1 = stage.name(), stage.network(), lab.host("h1")
    start(stage.engines["h2"], web, "app", command=("sh", "-c", f"{WITH_CGI}; httpd -f -h /"))
    plait(h1, "service", "create", "shop", f"--network={web}", "--port=81:80")
    plait(h1, "backend", "add", "shop", "app")
    plait(h1, "http", "create", name, "--service=shop")
    with requests(stage, name) as answers:
        dialled = f"{dialled_ports([name])[name]}:80"
        for ports in (["82:80"], ["82:80", dialled], [dialled]):
            plait(h1, "service", "set", "shop", *(f"--port={each}" for each in ports))
            assert {stage.browser.request(name, stage.h1).status for _ in range(10)} == {200}
    assert answers.keys() == {Answer(200, PAGE.decode())}
    plait(h1, "service", "delete", "shop", "--force")  # It would keep its network.
