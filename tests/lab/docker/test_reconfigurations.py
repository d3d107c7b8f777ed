"""Each reconfiguration of the switch reads all its ports, so a crowded host needs few for a container."""

from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import start
from tests.support.reconfigurations import reconfigurations

from plait.lab.engine import start_engines
from plait.lab.errors import LabError, require
from plait.lab.lab import Lab

pytestmark = pytest.mark.slow

LIMITS = {"start": 2, "restart": 6, "removal": 4}
"""A start: the port and the carrier. A removal usually takes three, and a restart five."""


@pytest.fixture(scope="module")
def lab():
    try:
        require("dockerd", "docker")
    except LabError as error:
        pytest.skip(str(error))
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True, fast_path=False) as lab:
        lab.start_agents(docker=True)
        yield lab


def test_a_start_a_restart_and_a_removal_cost_the_switch_few_reconfigurations(lab):
    host = lab.host("h1")
    engine = start_engines([host])["h1"]
    create_network("web", engine)
    neighbour = start(engine, "web", "first")
    steps = {
        "start": partial(start, engine, "web", "one"),
        "restart": partial(engine.docker, "restart", "one"),
        "removal": partial(engine.docker, "rm", "--force", "one"),
    }
    counts, before = {}, reconfigurations(host.switch)
    for name, step in steps.items():
        step()
        if name != "removal":
            engine.docker("exec", "one", "ping", "-c1", "-w20", neighbour)
        after = reconfigurations(host.switch)
        counts[name], before = after - before, after
    print("reconfigurations:", counts)
    assert all(0 < counts[name] <= limit for name, limit in LIMITS.items()), counts
