"""What a cluster's host costs at rest and in a burst of starts, by counts."""

import re
import time
from contextlib import ExitStack

import pytest
from tests.lab.conftest import lab_name
from tests.lab.costs import (
    BURST_COMMITS,
    OWN_WAKE_UPS_PER_S,
    WAKE_UPS_PER_S,
    commits,
    ten_containers,
    twenty_services,
    wake_ups,
)
from tests.support.unused import unused_among

from plait.agent.replica.burst import LONGEST_S
from plait.lab.host import LabHost
from plait.lab.waiting import wait_until
from plait.store import keys

pytestmark = pytest.mark.slow


def logging_imports(start_agent):
    def start(host: LabHost, **options):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONVERBOSE", "1")
            return start_agent(host, **options)

    return start


@pytest.fixture(scope="module")
def cluster():
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        patch.setattr(LabHost, "start_agent", logging_imports(LabHost.start_agent))
        lab, engine = stack.enter_context(ten_containers(lab_name()))
        wait_until(lambda: are_reported(lab, 10), "the store has all ports")
        yield lab, engine


def are_reported(lab, ports: int) -> bool:
    prefixes = [kind.prefix("h1") for kind in (keys.bound, keys.status, keys.announced)]
    snapshots = lab.frontend.run(lambda intent: intent.store.snapshots(prefixes))
    return all(len(snapshot.items) == ports for snapshot in snapshots)


def test_the_agent_wakes_seldom_in_a_quiet_minute(cluster):
    agent = cluster[0].host("h1").agent.id.pid
    before, own_before = wake_ups(agent), wake_ups(agent, with_grpc=False)
    time.sleep(60)
    per_s = (wake_ups(agent) - before) / 60
    own_per_s = (wake_ups(agent, with_grpc=False) - own_before) / 60
    print(f"{per_s:.1f} wake-ups a second, {own_per_s:.1f} without gRPC")
    assert own_per_s <= OWN_WAKE_UPS_PER_S
    assert per_s <= WAKE_UPS_PER_S


def test_the_agent_has_imported_no_unused_feature(cluster):
    modules = re.findall(r"^import '(\S+)' #", cluster[0].host("h1").agent_log.read_text(), re.MULTILINE)
    assert "plait.docker.driver.plugin" in modules
    assert unused_among(modules) == []


def test_compose_up_of_twenty_services_takes_few_commits(cluster):
    lab, engine = cluster
    before, began = commits(lab), time.monotonic()
    engine.compose(f"--file={twenty_services(engine, on_plait=True)}", "up", "--detach", timeout_s=300)
    wait_until(lambda: are_reported(lab, 10 + 24), "the store has all ports")
    # On a slow machine the burst is written in parts, each with up to five kinds of records.
    further_parts = (time.monotonic() - began) // LONGEST_S
    assert commits(lab) - before <= BURST_COMMITS + 5 * further_parts
