"""One cloud with the optional plugins for all tests. Each finds it empty, and leaves both sides equal."""

import os
from collections.abc import Iterator
from typing import Any

import pytest

from plait.lab.errors import CommandError
from plait.lab.waiting import wait_until
from tests.cloud import cloud as clouds
from tests.cloud.cloud import Cloud
from tests.cloud.services import with_services
from tests.server.conftest import network

__all__ = ("network",)

_COLLECTIONS = (
    "sfc/port_chains",
    "sfc/flow_classifiers",
    "sfc/port_pair_groups",
    "sfc/port_pairs",
    "taas/tap_services",
    "taas/tap_mirrors",
)
"""In the order of their deletion."""


@pytest.fixture(scope="session")
def _running() -> Iterator[Cloud]:
    with clouds.running(f"oss{os.getpid()}", with_services()) as cloud:
        yield cloud


@pytest.fixture
def cloud(_running: Cloud) -> Iterator[Cloud]:
    yield _running
    for path in _COLLECTIONS:
        for each in _running.api.get(f"/{path}").json()[_plural(path)]:
            _running.api.delete(f"/{path}/{each['id']}").raise_for_status()
    _running.empty()
    wait_equal(_running)


def create(cloud: Cloud, path: str, **fields: Any) -> str:
    """Create an object in a collection like `taas/tap_flows`, and return its id."""
    kind = _plural(path).removesuffix("s")
    answer = cloud.api.post(f"/{path}", json={kind: fields})
    assert answer.ok, answer.text
    return str(answer.json()[kind]["id"])


def wait_equal(cloud: Cloud) -> None:
    """Wait until `sync --check` finds no difference."""

    def is_equal() -> bool:
        try:
            cloud.neutron.check()
        except CommandError as error:
            print(error)
            return False
        return True

    wait_until(is_equal, "Neutron and Plait are equal", timeout_s=60)


def _plural(path: str) -> str:
    return path.rpartition("/")[2].replace("-", "_")
