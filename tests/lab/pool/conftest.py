"""Two hosts without an agent, beside one that has one; two controllers."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.support.flowwatch import FlowWatch

from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until

DRIVEN = ("h1", "h2")
GATEWAYS = ("10.0.0.1", "fd00:10::1")


@contextmanager
def mixed(
    *, controllers: int = 2, lease_ttl_s: int = 10, grace_s: int = 15, **settings: object
) -> Iterator[Lab]:
    """Each host has an endpoint `on-HOST` in the network blue."""
    with Lab.up(lab_name(), hosts=3, **settings) as lab, _logs_shown(lab):
        lab.host("h3").start_agent()
        lab.pool.start(*DRIVEN, controllers=controllers, lease_ttl_s=lease_ttl_s, grace_s=grace_s)
        lab.wait_ready("h3")
        lab.network("blue", "10.0.0.0/24", "fd00:10::/64")
        for host in lab.hosts.values():
            lab.endpoint(f"on-{host.name}", network="blue", host=host.name)
            others = [other.address for other in lab.hosts.values() if other is not host]
            wait_until(partial(host.has_next_hops, *others), f"{host.name} knows where the others are")
        wait_until(
            lambda: all(each.ask("status")["endpoints"] >= 2 for each in lab.hosts.values()), "all meet"
        )
        at_rest(lab)
        yield lab


@contextmanager
def _logs_shown(lab: Lab) -> Iterator[None]:
    """Print the controllers' logs, which pytest shows with a failure. No driver may have failed."""
    try:
        yield
    finally:
        logs = [log.read_text() for log in sorted(lab.pool.directory.glob("*.log"))]
        print(*logs, sep="\n")
    assert not any("Traceback" in log for log in logs)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with mixed() as lab:
        yield lab


def at_rest(lab: Lab) -> None:
    wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")


@contextmanager
def undisturbed(lab: Lab) -> Iterator[None]:
    """The block costs no ping between any hosts, of either family, and changes no flow."""
    one, *others = (lab.find_endpoint(f"on-{host}") for host in lab.hosts)
    addresses = [address for other in others for address in (other.v4, other.v6)]
    assert all(map(one.reaches, addresses))
    watches = [FlowWatch.start(host) for host in lab.hosts.values()]
    pings = Pinger(one.namespace, addresses, interval_s=0.01).start()
    try:
        assert pings.wait_answered(8)
        yield
        assert pings.wait_answered(8)
    finally:
        report = pings.stop(wait_s=10)
    assert [event for watch in watches for event in watch.stop()] == []
    assert report.lost == 0, report
