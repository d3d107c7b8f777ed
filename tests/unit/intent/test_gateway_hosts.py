"""Which gateway host counts as a router's active one."""

import pytest

from plait.intent.cluster.gateway_hosts import in_failover_order
from plait.intent.cluster.host_states import HostState
from plait.model.entities import Host, LiveHost, Network
from plait.model.routing.uplinks import PROBES_GATEWAYS

WAN = Network(id="wan", name="wan", vni=9, physical="out")


def host(name, *, uplinks=("out",), answering=("out",), lost_by=()):
    abilities = (PROBES_GATEWAYS,)
    live = LiveHost(
        name=name, vtep="192.0.2.1", abilities=abilities, uplinks=uplinks, answering_uplinks=answering
    )
    return HostState(host=Host(name=name), live=live, lost_by=lost_by)


def order(*states, is_enabled=True):
    found = in_failover_order(
        ("h1", "h2"), {each.host.name: each for each in states}, WAN, is_enabled=is_enabled
    )
    return [" ".join(each).strip() for each in found]


@pytest.mark.parametrize(
    ("first", "expected"),
    [
        (host("h1"), ["h1 active", "h2 standby"]),
        (host("h1", answering=()), ["h2 active", "h1 standby uplink silent"]),
        (host("h1", uplinks=(), answering=()), ["h2 active", "h1 unavailable no uplink"]),
        (host("h1", lost_by=("h2",)), ["h2 active", "h1 unavailable host down"]),
        (HostState(host=Host(name="h1")), ["h2 active", "h1 unavailable host down"]),
        (HostState(host=Host(name="h1", is_unattended=True)), ["h2 active", "h1 standby agent down"]),
        (host("removed"), ["h2 active", "h1 unavailable host down"]),
    ],
)
def test_the_first_healthy_host_is_active(first, expected):
    assert order(first, host("h2")) == expected


def test_the_order_stays_when_the_gateway_answers_no_host():
    silent = [host(name, answering=()) for name in ("h1", "h2")]
    assert order(*silent) == ["h1 active uplink silent", "h2 standby uplink silent"]


def test_no_host_is_active_for_a_disabled_router():
    assert order(host("h1"), host("h2"), is_enabled=False) == ["h1 standby", "h2 standby"]
