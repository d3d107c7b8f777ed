"""Rented servers with Docker, each with a real Caddy, and Pebble as their CA."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.lab.conftest import lab_name
from tests.lab.https.stage import Stage
from tests.support.daemons.pebble import Pebble

from plait.lab.errors import LabError, require
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    try:
        require("dockerd", "docker", "caddy", "pebble", "openssl")
    except LabError as error:
        pytest.skip(str(error))
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        lab.start_agents(docker=True, dns_upstreams=FAR_V4)
        yield lab


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged in this lab."""


@pytest.fixture(scope="package")
def shared_stage(lab: Lab) -> Iterator[Stage]:
    with Pebble(lab).running() as ca:
        yield Stage(lab, ca)


@pytest.fixture
def stage(lab: Lab, shared_stage: Stage) -> Iterator[Stage]:
    """Afterwards nothing is left of the test's containers, and Caddy has looked up no name but the CA's."""
    yield shared_stage
    with ThreadPoolExecutor() as pool:
        list(pool.map(shared_stage.clear, lab.hosts))
    shared_stage.check_nothing_is_left()
