"""The proxy's connections to backends: how many there are, and where they lead."""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection

import pytest
from tests.lab.host_uplink.conftest import plait
from tests.lab.https.stage import Stage

from plait.lab.waiting import wait_until


@contextmanager
def visitor(stage: Stage, name: str) -> Iterator[Callable[..., dict]]:
    """Provide a function that sends a request over one connection to h1, and returns what the backend saw."""

    def ask(method: str = "GET", body: bytes | None = None) -> dict:
        client.request(method, "/", body)
        answer = client.getresponse()
        assert answer.status == 200
        return json.load(answer)

    stage.browser.soon(name, stage.h1)
    with closing(HTTPConnection(name)) as client:
        client.auto_open, client.sock = 0, stage.browser.connect(name, stage.h1)
        yield ask


def test_a_thousand_requests_take_one_connection_for_each_second(stage: Stage) -> None:
    name = stage.name()
    stage.run(stage.network(), "app", f"plait.http={name}", port=None)
    with stage.application("app"), visitor(stage, name) as ask:
        seen = [(ask()["port"], int(time.time())) for _ in range(1000)]
        connections, seconds = (len(set(column)) for column in zip(*seen, strict=True))
        print(f"{connections} connections in {seconds} seconds")
        # A busy machine may pause for longer than the idle timeout, once in each second.
        assert connections <= min(2 * seconds + 2, 250)
        unrepeatable = [("POST", b"order"), ("POST", b"")] * 5
        assert len({ask(*request)["port"] for request in unrepeatable}) == len(unrepeatable)


@pytest.mark.slow
def test_a_busy_connection_leaves_a_drained_or_paused_backend_without_a_reload(lab, stage: Stage) -> None:
    """The service prefers the local backend, so each step has only one right answer."""
    name, web, h1 = stage.name(), stage.network(hosts=("h1", "h2")), lab.host("h1")
    for container, host in (("near", "h1"), ("far", "h2")):
        stage.run(web, container, "plait.service=shop:80", f"plait.http={name}", host=host, port=None)

    def wait_for(server: str) -> None:
        wait_until(
            lambda: {ask(method)["server"] for method in ("GET", "POST") * 20} == {server},
            f"only {server} gets requests",
            every_s=0,
        )

    with stage.application("near", host="h1"), stage.application("far"), visitor(stage, name) as ask:
        plait(h1, "service", "set", "shop", "--prefer-local")
        wait_for("near")
        reloads = stage.proxies["h1"].reloads()
        for change, server in (
            (lambda: plait(h1, "backend", "drain", "shop", "near"), "far"),
            (lambda: plait(h1, "backend", "undrain", "shop", "near"), "near"),
            (lambda: stage.engines["h1"].docker("pause", "near"), "far"),
            (lambda: stage.engines["h1"].docker("unpause", "near"), "near"),
        ):
            with ThreadPoolExecutor() as pool:
                changing = pool.submit(change)
                wait_for(server)
            changing.result()
        assert stage.proxies["h1"].reloads() == reloads


def test_small_posts_wait_for_a_backend_that_starts_and_keep_their_own_bodies(stage: Stage) -> None:
    name, bodies = stage.name(), [f"order {number} {{env.HOME}}" for number in range(4)]
    stage.run(stage.network(), "app", f"plait.http={name}", port=None)
    with stage.application("app"):
        stage.browser.soon(name, stage.h1)

    def refusals() -> int:
        names, values = (
            stage.engines["h2"]
            .docker("exec", "app", "busybox", "grep", "^Tcp:", "/proc/net/snmp")
            .splitlines()
        )
        return int(values.split()[names.split().index("OutRsts")])

    with ExitStack() as stack:
        before, clients = refusals(), [stack.enter_context(closing(HTTPConnection(name))) for _ in bodies]
        for client, body in zip(clients, bodies, strict=True):
            client.auto_open, client.sock = 0, stage.browser.connect(name, stage.h1)
            client.request("POST", "/", body)
        wait_until(lambda: refusals() >= before + len(bodies), "the backend has refused connections")
        with stage.application("app"):
            answers = [client.getresponse() for client in clients]
            assert [answer.status for answer in answers] == [200] * len(bodies)
            assert [json.load(answer)["body"] for answer in answers] == bodies


@pytest.mark.slow
def test_the_proxies_leave_an_internal_network_when_the_site_has_another(lab, stage: Stage) -> None:
    name, hosts = stage.name(), ("h1", "h2")
    back, front = stage.network("--internal", hosts=hosts), stage.network(hosts=hosts)

    def proxies_in(network: str) -> int:
        return sum(port.is_auxiliary for port in lab.frontend.run(lambda to: to.ports.list(network=network)))

    for host in hosts:
        stage.run(back, f"on-{host}", f"plait.http={name}", host=host, port=None)
    with stage.application("on-h1", host="h1"), stage.application("on-h2"):
        wait_until(lambda: proxies_in(back) == 2, "the site is served", timeout_s=30)
        for host in hosts:
            stage.engines[host].docker("network", "connect", front, f"on-{host}")
        wait_until(lambda: (proxies_in(back), proxies_in(front)) == (0, 2), "it has moved", timeout_s=60)
        with visitor(stage, name) as ask:
            wait_until(lambda: len({ask("POST")["server"] for _ in range(20)}) == 2, "both answer")
