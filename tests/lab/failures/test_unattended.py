"""A host whose agent is gone for longer than its lease, while its switch forwards."""

import signal
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.outage import wait_forgotten
from tests.lab.failures.test_lost_host import PATIENCE_S, status_of
from tests.support.flowwatch import FlowWatch

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

OPTIONS = {"stopped_ttl_s": 2, "reach_grace_s": 0}


@pytest.fixture(scope="module")
def pair() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.start_agents(**OPTIONS)
        lab.network("blue", "10.0.0.0/24")
        for name in lab.hosts:
            lab.endpoint(f"on-{name}", network="blue", host=name)
        yield lab


def test_a_host_outlives_its_lease_while_its_switch_answers_unless_it_was_stopped(pair: Lab) -> None:
    near, far, host = pair.find_endpoint("on-h1"), pair.find_endpoint("on-h2"), pair.host("h2")
    wait_until(lambda: near.reaches(far.v4), "h1 reaches h2")
    pings = Pinger(near.namespace, [far.v4], interval_s=0.01).start()
    watch = FlowWatch.start(pair.host("h1"))
    host.kill_agent()
    wait_until(
        lambda: "agent down" in str(status_of(pair, "h2").problems), "h1 keeps h2", timeout_s=PATIENCE_S
    )
    assert pings.wait_answered(50)
    assert (watch.stop(), pings.stop(wait_s=10).lost) == ([], 0)

    netns.ip_batch(["link set h2 down"], namespace=pair.settings.fabric)
    wait_forgotten(pair, far)
    wait_until(lambda: "not alive since" in status_of(pair, "h2").problems[0], "the status follows")
    netns.ip_batch(["link set h2 up"], namespace=pair.settings.fabric)
    wait_until(lambda: near.reaches(far.v4), "its switch alone brings it back", timeout_s=PATIENCE_S)

    host.start_agent(**OPTIONS)
    pair.wait_ready("h2")
    wait_until(lambda: status_of(pair, "h2").state.host.silent_since is None, "h2 is attended again")
    host.kill_agent(signal.SIGTERM)
    wait_forgotten(pair, far)
