"""What a cluster's host costs at rest and in a burst of starts, by counts."""

import time

import pytest
from tests.lab.conftest import lab_name
from tests.lab.costs import BURST_COMMITS, WAKE_UPS_PER_S, commits, ten_containers, twenty_services, wake_ups

from plait.agent.replica.burst import LONGEST_S
from plait.lab.waiting import wait_until
from plait.store import keys

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster():
    with ten_containers(lab_name()) as (lab, engine):
        wait_until(lambda: are_reported(lab, 10), "the store has all ports")
        yield lab, engine


def are_reported(lab, ports: int) -> bool:
    prefixes = [kind.prefix("h1") for kind in (keys.bound, keys.status, keys.announced)]
    snapshots = lab.frontend.run(lambda intent: intent.store.snapshots(prefixes))
    return all(len(snapshot.items) == ports for snapshot in snapshots)


def test_the_agent_wakes_seldom_in_a_quiet_minute(cluster):
    agent = cluster[0].host("h1").agent.id.pid
    before = wake_ups(agent)
    time.sleep(60)
    per_s = (wake_ups(agent) - before) / 60
    print(f"{per_s:.1f} wake-ups a second")
    assert per_s <= WAKE_UPS_PER_S


def test_compose_up_of_twenty_services_takes_few_commits(cluster):
    lab, engine = cluster
    before, began = commits(lab), time.monotonic()
    engine.compose(f"--file={twenty_services(engine, on_plait=True)}", "up", "--detach", timeout_s=300)
    wait_until(lambda: are_reported(lab, 10 + 24), "the store has all ports")
    # On a slow machine the burst is written in parts, each with up to five kinds of records.
    further_parts = (time.monotonic() - began) // LONGEST_S
    assert commits(lab) - before <= BURST_COMMITS + 5 * further_parts
