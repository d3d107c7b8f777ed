"""Hosts with the planes of a cluster, whose packets to etcd vanish as if the manager were powered off."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.parting import misled
from tests.support.flowwatch import FlowWatch

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.storage import CLIENT_PORT
from plait.lab.waiting import wait_until

OPTIONS = {"reach": "watch,gossip", "lease_ttl_s": 3, "host_silence_s": 2, "unattended_ttl_s": None}
PATIENCE_S = 60


@pytest.fixture
def pair() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, store="etcd") as lab:
        lab.start_agents(**OPTIONS)
        lab.network("blue", "10.0.0.0/24")
        for name in lab.hosts:
            lab.endpoint(f"on-{name}", network="blue", host=name)
        yield lab


@contextmanager
def cut_off(lab: Lab, host: str) -> Iterator[None]:
    """Drop all packets between a host and the store."""
    chain = f"chain in {{ type filter hook input priority 0; tcp sport {CLIENT_PORT} drop; }}"
    out = f"chain out {{ type filter hook output priority 0; tcp dport {CLIENT_PORT} drop; }}"
    lab.host(host).run("nft", f"table inet cut {{ {chain}; {out}; }}")
    yield
    lab.host(host).run("nft", "delete table inet cut")


def all_know_all(lab: Lab) -> None:
    wait_until(lambda: not misled(lab), "the switches lead to the present endpoints", timeout_s=PATIENCE_S)


@pytest.mark.slow
def test_withdrawn_endpoints_stay_withdrawn_through_an_outage_and_a_restart(pair: Lab) -> None:
    first, second = (pair.endpoint(name, network="blue", host="h2") for name in ("first", "second"))
    h1 = pair.host("h1")
    all_know_all(pair)
    with cut_off(pair, "h2"):
        first.remove()
        all_know_all(pair)
        with cut_off(pair, "h1"):
            h1.kill_agent()
            second.remove()
            h1.start_agent(**OPTIONS)
            all_know_all(pair)
            watch = FlowWatch.start(h1)
        pair.endpoint("late", network="blue", host="h1", timeout_s=PATIENCE_S)
        all_know_all(pair)
    pair.wait_ready(*pair.hosts, timeout_s=PATIENCE_S)
    changes = watch.stop()
    assert [each for each in changes if first.mac in str(each) or second.mac in str(each)] == []


def is_kept(lab: Lab) -> bool:
    return "keeping it while its switch answers" in lab.host("h1").agent_log.read_text()


@pytest.mark.slow
def test_a_killed_agent_costs_no_packet_while_the_store_is_down(pair: Lab) -> None:
    near, far = pair.endpoints().values()
    wait_until(lambda: near.reaches(far.v4), "h1 reaches h2")
    pings = Pinger(near.namespace, [far.v4], interval_s=0.01).start()
    with cut_off(pair, "h1"):
        pair.host("h2").kill_agent()
        wait_until(lambda: is_kept(pair) or misled(pair), "gossip gives h2 up", timeout_s=PATIENCE_S)
        assert not misled(pair)
        assert pings.wait_answered(50)
        assert pings.stop(wait_s=10).lost == 0
        netns.ip_batch(["link set h2 down"], namespace=pair.settings.fabric)
        wait_until(lambda: misled(pair), "h1 withdraws the silent switch", timeout_s=PATIENCE_S)
        netns.ip_batch(["link set h2 up"], namespace=pair.settings.fabric)
        all_know_all(pair)
