"""The agent's check of published ports, against real sockets in a network namespace."""

import os
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from tests.net.conftest import run

from plait.agent.engine import Engine
from plait.agent.health.published import ROUNDS, START_S, PublishedListeners
from plait.model.entities import Port, Problem
from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.model.view.records import Attachment, Change
from plait.net.devices.namespaces import inside

NAMESPACE, ADDRESS = f"listeners-{os.getpid()}", "10.0.0.2"


@pytest.fixture(scope="module", autouse=True)
def _namespace() -> Iterator[None]:
    run("ip", "netns", "add", NAMESPACE)
    run("ip", "-n", NAMESPACE, "link", "set", "lo", "up")
    run("ip", "-n", NAMESPACE, "address", "add", ADDRESS, "dev", "lo")
    yield
    run("ip", "netns", "del", NAMESPACE)


def listen(address: str, port: int) -> socket.socket:
    is_v6 = ":" in address
    family = socket.AF_INET6 if is_v6 else socket.AF_INET
    return inside(
        NAMESPACE, lambda: socket.create_server((address, port), family=family, dualstack_ipv6=is_v6)
    )


def test_a_worker_thread_returns_from_a_namespace_also_after_an_error() -> None:
    where = partial(os.readlink, "/proc/thread-self/ns/net")
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(inside, NAMESPACE, where).result() == inside(NAMESPACE, where) != where()
        assert isinstance(pool.submit(inside, NAMESPACE, lambda: 1 / 0).exception(), ZeroDivisionError)
        assert pool.submit(where).result() == where()


class Host:
    """A host whose container `web` has started at time 0, and publishes the ports `numbers`."""

    def __init__(self, *numbers: int, protocol: Protocol = Protocol.TCP, address: str = ADDRESS) -> None:
        self._engine = Engine("h1")
        self._reports: list[tuple[Problem, ...]] = [()]
        self._engine.faults.on_change = self._reports.append
        self._checks = PublishedListeners(self._engine)
        port = Port(id="p", name="web", network="n", mac="02:00:00:00:00:01", host="h1", namespace=NAMESPACE)
        self._engine.view.apply([Change(Port, "p", port)])
        self.plug(1)
        for number in numbers:
            id = f"u{number}"
            names = {"id": id, "name": id, "network": "out", "port": "p", "port_network": "n"}
            one = Publication(
                **names, protocol=protocol, number=number, target_port=number, inside=(address,)
            )
            self._engine.view.apply([Change(Publication, id, one)])

    def plug(self, ofport: int) -> None:
        self._engine.view.apply([Change(Attachment, "p", Attachment("p", ofport))])

    async def problems(self, now: float, rounds: int = ROUNDS) -> list[str]:
        for _ in range(rounds):
            await self._checks.check(now)
        return [f"{each.name}: {each.text.rpartition(': ')[0]}" for each in self._reports[-1]]

    async def after_the_start(self) -> list[str]:
        assert await self.problems(0) == []
        return await self.problems(START_S)


async def test_a_port_is_reported_after_the_start_until_a_server_listens() -> None:
    host = Host(80)
    assert await host.after_the_start() == ["80/tcp: nothing listens at port 80 in 'web'"]
    with listen("0.0.0.0", 80):
        assert await host.problems(START_S, rounds=1) == []


async def test_a_server_that_stops_is_reported_soon_unless_its_container_restarts() -> None:
    host = Host(80)
    with listen(ADDRESS, 80):
        assert await host.problems(0) == []
    assert await host.problems(1, rounds=ROUNDS - 1) == []
    assert len(await host.problems(2, rounds=1)) == 1
    host.plug(2)
    assert await host.problems(START_S) == []


@pytest.mark.parametrize("address", ["0.0.0.0", "::", ADDRESS, f"::ffff:{ADDRESS}"])
async def test_a_server_that_accepts_at_the_address_is_no_problem(address: str) -> None:
    with listen(address, 80):
        assert await Host(80).after_the_start() == []


async def test_a_server_on_loopback_is_reported_with_its_address() -> None:
    with listen("127.0.0.1", 80):
        assert await Host(80).after_the_start() == ["80/tcp: 'web' listens at port 80 only on 127.0.0.1"]


async def test_a_range_is_no_problem_while_the_container_serves_any_port() -> None:
    numbers = 21, 443, 21000, 21001, 21002
    assert len(await Host(*numbers).after_the_start()) == len(numbers)
    with listen("0.0.0.0", 21):
        assert await Host(*numbers).after_the_start() == ["443/tcp: nothing listens at port 443 in 'web'"]


async def test_ports_whose_listeners_can_not_be_seen_are_no_problem() -> None:
    assert await Host(53, protocol=Protocol.UDP).after_the_start() == []
    assert await Host(80, address="10.0.0.3").after_the_start() == []
    run("ip", "-n", NAMESPACE, "link", "add", "docker0", "type", "bridge")
    try:
        assert await Host(80).after_the_start() == []
    finally:
        run("ip", "-n", NAMESPACE, "link", "del", "docker0")
