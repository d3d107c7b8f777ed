"""Two hosts with uplinks, agents and a podman that knows plugins of netavark's; one set for all tests."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.frontends.runtimes import root_of_containers
from tests.lab.outside.ways import external
from tests.lab.podman.machine import ROOT, Podman

from plait.lab.image import PAGE
from plait.lab.lab import Lab
from plait.model.entities import Network

Podmans = dict[str, Podman]


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    if ROOT not in os.environ:
        pytest.skip(
            "this system's podman knows no plugins of netavark's: 'make engines' fetches one that does"
        )
    with Lab.up(lab_name(), hosts=2, outside=True) as lab:
        lab.start_agents()
        yield lab


@pytest.fixture(scope="package")
def internet(lab: Lab) -> Network:
    """The external network that the lab's gateway is on."""
    return external(lab)


@pytest.fixture(scope="package")
def podmans(lab: Lab) -> Iterator[Podmans]:
    """By host. Not in pytest's folder: with sockets of more than 107 bytes podman waits for 20 s."""
    with tempfile.TemporaryDirectory(prefix="plait-") as folder, ExitStack() as stack:
        root = root_of_containers(Path(folder))
        (root / "index.html").write_bytes(PAGE)
        yield {
            name: stack.enter_context(Podman(host, Path(folder) / name, root))
            for name, host in lab.hosts.items()
        }
