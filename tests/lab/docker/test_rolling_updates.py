"""A container gets connections while Docker calls it healthy, so a rolling update loses no request."""

import socket
import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse
from typing import NamedTuple

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork
from tests.lab.docker.containers import page, start, taking
from tests.lab.docker.resets import (
    TCP_FIN,
    TCP_PSH,
    Capture,
    Client,
    Segment,
    dropped_by_closing,
    untranslated,
)
from tests.lab.outside.ways import exit_of
from tests.support.tiers import sized

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.wire.internet import TCP_RST, TCP_SYN

UPDATES = sized(20, quick=2)
SERVER = "sleep 1; httpd -f -h / -p 80 & trap 'sleep 1; kill $!; sleep 1; exit' TERM; wait"
"""Listens from 1 s after its start until 1 s after SIGTERM, and ends another second later."""
ABRUPT = "sleep 1; httpd -f -h / -p 80 & trap 'kill $!; sleep 2; exit' TERM; wait"
"""Closes its port at SIGTERM, so its own kernel may end a connection: see `resets.py`."""
PAUSE_S = 0.05
CHECKED = ("--health-cmd=wget -qO- http://127.0.0.1/", "--health-interval=500ms", "--health-retries=100")
SERVED = ("plait.service=shop:80", "plait.publish=8080:80", "plait.health=tcp")


class Lost(NamedTuple):
    target: str
    client: Client
    error: Exception


def request(name: str, namespace: str, at: str) -> Lost | None:
    """Fetch the page at an address from a namespace; return None if it arrives."""
    host, _, port = at.partition(":")
    with netns.inside(namespace, socket.socket) as connection:
        try:
            connection.settimeout(2)
            connection.connect((host, int(port or 80)))
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            with HTTPResponse(connection) as answer:
                answer.begin()
                if answer.status != HTTPStatus.OK or not answer.read():
                    raise HTTPException(f"status {answer.status} without the page")
        except (OSError, HTTPException) as error:
            return Lost(name, connection.getsockname(), error)
    return None


@contextmanager
def requests(targets: Mapping[str, tuple[str, str]]) -> Iterator[list[Lost]]:
    """Collect the lost requests of clients, each a namespace and an address, which send 20 a second."""
    lost, answered, is_done = list[Lost](), Counter[str](), threading.Event()

    def ask(name: str) -> None:
        while not is_done.wait(PAUSE_S):
            if (failure := request(name, *targets[name])) is None:
                answered[name] += 1
            else:
                lost.append(failure)

    for name, target in targets.items():
        wait_until(lambda target=target: page(*target), f"{name} is answered")
    with ThreadPoolExecutor(len(targets)) as pool:
        asking = [pool.submit(ask, name) for name in targets]
        try:
            yield lost
        finally:
            is_done.set()
    for each in asking:
        each.result()
    print(f"answered: {dict(answered)}, lost: {lost}")
    assert answered.keys() == targets.keys()


def address_of(lab: Lab, service: str) -> str:
    return lab.frontend.run(lambda intent: intent.services.get(service)).ips[0]


@pytest.mark.parametrize(
    "server",
    [pytest.param(ABRUPT, marks=pytest.mark.slow), SERVER],
    ids={ABRUPT: "abrupt", SERVER: "late"}.get,
)
def test_rolling_updates_lose_no_request(
    lab: Lab, engines: Engines, network: MakeNetwork, internet: Network, server: str
) -> None:
    web = network("--opt", f"plait.external={internet.name}")
    hosts = engines["h1"], engines["h2"]
    captures: list[Capture] = []

    def release(number: int) -> None:
        engine, name = hosts[number % 2], f"v{number}"
        options = (*CHECKED, "--stop-signal=TERM", *(f"--label={each}" for each in SERVED))
        start(engine, web, name, *options, command=("sh", "-c", server))
        captures.append(Capture(str(engine.namespaces()[name])))
        wait_until(
            lambda: engine.ask("GET", f"/containers/{name}/json")["State"]["Health"]["Status"] == "healthy",
            f"{name} is healthy",
        )

    release(0)
    # With few source ports, the client reuses those of its connections to earlier releases.
    start(engines["h3"], web, "client", "--sysctl=net.ipv4.ip_local_port_range=40000 41999")
    wait_until(lambda: taking(lab, "shop"), "the first release serves")
    outside = wait_until(lambda: exit_of(lab, "h3", internet), "h3 is outside").address(4)
    targets = {
        "service": (str(engines["h3"].namespaces()["client"]), address_of(lab, "shop")),
        "published": (lab.outside.far, f"{outside}:8080"),
    }
    clients = [Capture(namespace) for namespace, _ in targets.values()]
    with requests(targets) as lost:
        for number in range(UPDATES):
            release(number + 1)
            hosts[number % 2].docker("stop", f"v{number}")
            if number:  # During an outage, a stopped container keeps its address from new ones.
                hosts[1 - number % 2].docker("rm", f"v{number - 1}")
    sent = [segment for each in clients for segment in each.stop(is_server=False)]
    served = [untranslated(each.stop(is_server=True), sent) for each in captures]
    dropped = Counter(client for segments in served for client in dropped_by_closing(segments))
    # Each connection that a capture shows as dropped by its server accounts for one lost request.
    assert Counter(each.client for each in lost) <= (dropped if server == ABRUPT else Counter()), lost


@pytest.mark.parametrize(
    ("exchange", "dropped"),
    [
        ("a>S a<S a<R", "a"),
        ("a>S a<S b>S b<S a<F b<R", "ab"),
        ("b>S b<S a>S a<S a<R b<P", "a"),
        ("a>S a<R", ""),  # A refusal must not reach the client.
        ("a>P a<R", ""),  # The packet belongs to another backend's connection.
        ("a>S a<S a>R a<R", ""),
        ("a>S a<S a<P a<F", ""),
        ("a>S a<S a>P", ""),
        ("a>S a<S a<R b>S b<S b<P", ""),
    ],
)
def test_only_a_connection_that_a_closing_server_ended_counts_as_dropped(exchange: str, dropped: str) -> None:
    """A word is a segment: the client, `>` to the server or `<` from it, and the flag."""
    flags = {"S": TCP_SYN, "R": TCP_RST, "F": TCP_FIN, "P": TCP_PSH}
    segments = [Segment((word[0], 1), word[1] == "<", flags[word[2]]) for word in exchange.split()]
    assert dropped_by_closing(segments) == {(each, 1) for each in dropped}


def test_a_dropped_connection_is_found_by_its_sequence_number_if_its_port_was_translated() -> None:
    chosen, seen = ("a", 40420), ("a", 40421)
    sent = [Segment(chosen, False, TCP_SYN, 7), Segment(seen, False, TCP_SYN, 8)]
    served = [Segment(seen, False, TCP_SYN, 7), Segment(seen, True, TCP_SYN, 8), Segment(seen, True, TCP_RST)]
    assert dropped_by_closing(untranslated(served, sent)) == {chosen}


@pytest.mark.slow
def test_a_container_is_drained_while_it_is_paused_or_unhealthy_but_not_by_a_reload(
    lab: Lab, engines: Engines, network: MakeNetwork
) -> None:
    web, h1 = network(hosts=("h1",)), engines["h1"]
    label, check = "--label=plait.service=shop:80", "--health-cmd=cat /index.html"
    start(h1, web, "checked", label, check, "--health-interval=300ms", "--health-retries=1")
    start(h1, web, "plain", label, "--stop-signal=USR1")

    def only(*names: str) -> None:
        wait_until(lambda: taking(lab, "shop") == set(names), f"connections go to {names}")

    only("checked", "plain")
    # As process 1, `sleep` ignores these signals.
    h1.docker("kill", "--signal=HUP", "plain")
    h1.docker("pause", "plain")
    only("checked")
    h1.docker("unpause", "plain")
    only("checked", "plain")
    h1.docker("kill", "--signal=USR1", "plain")
    only("checked")
    h1.docker("restart", "-t", "0", "plain")
    only("checked", "plain")
    h1.docker("exec", "checked", "busybox", "rm", "/index.html")
    only("plain")
