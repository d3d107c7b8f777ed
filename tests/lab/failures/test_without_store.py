"""Hosts with the planes of a cluster, whose packets to etcd vanish as if the manager were powered off."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.lab.conftest import lab_name
from tests.lab.failures.parting import misled
from tests.support.flowwatch import FlowWatch

from plait.lab.lab import Lab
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
