"""One cloud for all tests. Each finds it empty, and leaves Plait equal to Neutron."""

import os
from collections.abc import Callable, Iterator

import pytest

from plait.lab.waiting import wait_until
from tests.cloud import checker
from tests.cloud import cloud as clouds
from tests.cloud.cloud import Cloud

MakeNetwork = Callable[[str], str]


@pytest.fixture(scope="session")
def _running() -> Iterator[Cloud]:
    with clouds.running(f"os{os.getpid()}") as cloud:
        yield cloud


@pytest.fixture(scope="session")
def _checker(_running: Cloud) -> Iterator[checker.Checker]:
    with checker.running(_running.neutron.config) as running:
        yield running


@pytest.fixture
def cloud(_running: Cloud, _checker: checker.Checker) -> Iterator[Cloud]:
    def is_equal() -> bool:
        print(*(found := _checker.differences()), sep="", end="")
        return not found

    yield _running
    try:
        wait_until(is_equal, "`sync --check` is empty", timeout_s=60)
    finally:
        _running.empty()


@pytest.fixture
def network(cloud: Cloud) -> MakeNetwork:
    """Makes a network with a subnet of this prefix and returns its id."""

    def make(prefix: str) -> str:
        id: str = cloud.api.create_network(name=f"network {prefix}").id
        cloud.api.create_subnet(network_id=id, ip_version=4, cidr=prefix)
        return id

    return make
