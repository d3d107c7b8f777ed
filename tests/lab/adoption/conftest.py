"""Two rented servers whose Docker is as installed: its configuration knows nothing of Plait."""

from collections.abc import Iterator

import pytest
from tests.lab.adoption.server import AGENT_OPTIONS, Server
from tests.lab.conftest import lab_name
from tests.lab.docker.dns_server import dns_server

from plait.intent import audit
from plait.lab.engine import Engine, start_engines
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        lab.start_agents(**AGENT_OPTIONS)
        for host in lab.hosts.values():
            Server(lab, Engine(host)).write_configuration({})
        start_engines(lab.hosts.values())
        with dns_server(lab.provider.far):
            yield lab


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged in this lab."""


@pytest.fixture
def h1(lab: Lab) -> Iterator[Server]:
    """After a test and `--undo`, nothing is left in the store."""
    yield (server := Server(lab, Engine(lab.host("h1"))))
    server.clear()
    wait_until(lambda: not server.in_plait(), "no network is left")
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []


@pytest.fixture
def h2(lab: Lab, h1: Server) -> Iterator[Server]:
    yield (server := Server(lab, Engine(lab.host("h2"))))
    server.clear()
