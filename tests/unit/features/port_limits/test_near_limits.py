"""The status warns before a meter drops, and before SNAT has no source port."""

import re
from ipaddress import ip_address

import pytest
from tests.unit.features.port_limits.test_throttling import TUNNEL, Host

from plait.agent.engine import Engine
from plait.features.port_limits.meters import SHOWN_S
from plait.features.port_limits.source_ports import SourcePorts, nearly_full
from plait.flows.punt import METER_OF, Punt, rate_of
from plait.flows.zones import FIRST_SHARED_ZONE, nat_zone
from plait.model.routing.external import Publication
from plait.model.routing.host_uplink import PROXY
from plait.model.security.policy import Protocol
from plait.model.view.records import Change
from plait.net.netfilter.conntrack import NatPath, SourceNat


def warnings(host: Host) -> list[str]:
    return [problem.text for problem in host.engine.faults.reported if problem.code == "meter-near-limit"]


@pytest.mark.parametrize("reason", sorted(METER_OF), ids=lambda reason: reason.name)
def test_a_meter_is_named_for_a_minute_from_four_fifths_of_its_rate(reason: Punt) -> None:
    host, rate = Host(), rate_of(reason)
    for host.now in (0, 1):
        host.send(reason, TUNNEL, rate * 4 // 5 - 1)
    assert not warnings(host)
    host.send(reason, TUNNEL, 1)
    if reason in (Punt.DROPPED, Punt.LOG):
        assert not warnings(host)
        return
    (text,) = warnings(host)
    assert f"{reason.name.lower()} have come near their limit of {rate:,} " in text
    host.now += SHOWN_S
    host.floods.subparts[0].expire()
    assert not warnings(host)


@pytest.mark.parametrize(
    ("rates", "limits"),
    [({1: 3999, 2: 3999}, []), ({1: 4000}, ["5,000"]), (dict.fromkeys(range(1, 6), 3200), ["20,000"])],
)
def test_the_resolver_is_named_before_it_refuses_or_throttles(
    rates: dict[int, int], limits: list[str]
) -> None:
    (host := Host()).floods.count_queries(rates)
    assert re.findall(r"limit of (\S+) a second", str(warnings(host))) == limits
    assert not host.rates


def connections(count: int, zone: int, source: str, port: int, *, has_dnat: bool, to: int = 443):
    path = NatPath(zone, 6, ip_address(source).packed, ip_address("192.0.2.9").packed, to)
    return [SourceNat(path, port, has_dnat)] * count


@pytest.mark.parametrize(
    ("zone", "source", "port", "has_dnat", "size"),
    [
        (FIRST_SHARED_ZONE, "203.0.113.1", 40000, False, 1000),
        (0, "10.0.0.1", 20000, True, 16384),
        (0, "10.0.0.1", 40000, True, 28672),
        (0, PROXY[4], 40000, True, 64512),
        (0, "203.0.113.1", 20000, False, 64512),
        (nat_zone(1), "203.0.113.1", 20000, True, 64512),
    ],
)
@pytest.mark.ci
def test_a_range_is_named_when_one_destination_takes_three_fifths_of_it(zone, source, port, has_dnat, size):
    below = connections(-(-size * 3 // 5) - 1, zone, source, port, has_dnat=has_dnat)
    elsewhere = connections(size // 2, zone, source, port, has_dnat=has_dnat, to=80)
    assert not list(nearly_full(below + elsewhere, 1000))
    (fault,) = nearly_full([*below, below[0], *elsewhere], 1000)
    assert f"its {size:,} source ports for connections from {source} to 192.0.2.9 port 443" in str(fault)


def test_the_tracker_is_read_only_when_it_could_fill_the_narrowest_range() -> None:
    ports = SourcePorts(engine := Engine("h1"))
    ports.note_total(9_800)
    assert not ports._may_be_full.is_set()
    cut = Publication(
        id="p", name="p", network="outside", protocol=Protocol.TCP, number=47_000, target_port=80, service="s"
    )
    engine.change([Change(Publication, cut.id, cut)])
    ports.note_total(9_800)
    assert ports._may_be_full.is_set()
