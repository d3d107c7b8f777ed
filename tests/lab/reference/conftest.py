"""One lab for all tests of the reference application, and a new shop for each file."""

from collections.abc import Iterator

import pytest
from tests.lab.reference.folders import Folder
from tests.lab.reference.shop import Servers, Shop, rented_servers

from plait.intent import audit
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until


@pytest.fixture(scope="package")
def servers() -> Iterator[Servers]:
    with rented_servers() as servers:
        yield servers


@pytest.fixture(scope="package", autouse=True)
def lab(servers: Servers) -> Lab:
    """Tests with this fixture run in one process, and show the agents' logs with a failure."""
    return servers.lab


@pytest.fixture(scope="module")
def shop(lab: Lab, servers: Servers) -> Iterator[Shop]:
    """The shop on Plait, spread over both hosts. Tests leave it running; afterwards nothing is left of it."""
    lab.provider.forget_forged()
    with Shop(servers).running() as shop:
        yield shop
        assert lab.provider.forged_frames() == 0
    wait_until(lambda: not lab.frontend.run(lambda intent: intent.networks.list()), "no network is left")
    wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")
    assert lab.frontend.run(lambda intent: audit(intent.store)) == []
    servers.wait_until_well()


@pytest.fixture
def folders(servers, tmp_path):
    yield [Folder(engine, tmp_path / name / "notes") for name, engine in servers.engines.items()]
    for engine in servers.engines.values():
        if ids := engine.docker("ps", "-aq").split():
            engine.docker("rm", "-fv", *ids)
        servers.plait("docker", "adopt", "--undo", "--all", host=engine.host.name)
        engine.docker("network", "prune", "-f")
        engine.docker("volume", "rm", "-f", "shop_orders", "shop_logs", "notes_rows")
    for application in servers.lab.frontend.run(lambda intent: intent.applications.list()):
        servers.plait("application", "delete", application.name)
