"""Out and in with other addresses: hosts' own for many, floating ones for one, both families."""

from collections.abc import Iterator
from functools import partial

import pytest
from tests.lab.outside.north_south import (
    FAR,
    VERSIONS,
    Tenant,
    asked,
    floating,
    forget_sizes,
    is_refused,
    lead_out,
    ofport,
    path_mtu_bytes,
    stream,
    tell_too_big,
    tracked,
    udp_passes,
    wait_path_mtu,
)
from tests.lab.outside.ways import exit_of
from tests.lab.policy.conftest import MakeGroup, MakeRule, addresses, group, rule

from plait.flows.alias import SNAT_INDEX, alias_v4
from plait.flows.zones import nat_zone
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.outside import GATEWAY_V4, GATEWAY_V6
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.security.policy import Direction, Protocol

__all__ = ("addresses", "group", "rule")

GATEWAY = {4: GATEWAY_V4, 6: GATEWAY_V6}
HOST = "h1"


@pytest.fixture(scope="module")
def tenants(lab: Lab, internet: Network) -> Iterator[tuple[Tenant, Tenant]]:
    """Two that have the same addresses."""
    one, other = Tenant(lab, internet), Tenant(lab, internet)
    yield one, other
    one.remove()
    other.remove()


@pytest.fixture(scope="module")
def ends(tenants: tuple[Tenant, Tenant]) -> tuple[Endpoint, Endpoint]:
    """One of each tenant, both on h1; their ways out are open."""
    both = tenants[0].endpoint(HOST), tenants[1].endpoint(HOST)
    for end in both:
        for version in VERSIONS:
            wait_until(
                lambda end=end, version=version: end.ping(FAR[version], count=1).lost == 0,
                f"{end.name} reaches outside",
            )
    return both


def own(end: Endpoint, version: int) -> str:
    return end.v4 if version == 4 else end.v6


def hops(shown: str) -> list[str]:
    """Return the hops that traceroute shows."""
    return [line.split()[1] for line in shown.splitlines()[1:]]


def peers(lab: Lab, port: int) -> set[str]:
    """From where connections to a port of `far` come."""
    shown = run(("ip", "netns", "exec", lab.outside.far, "ss", "-Htn", "state", "established"))
    lines = [line.split() for line in shown.splitlines()]
    return {line[3].rpartition(":")[0].strip("[]") for line in lines if line[2].endswith(f":{port}")}


@pytest.mark.slow
def test_two_tenants_with_the_same_address_leave_as_their_host_at_the_same_time(
    lab: Lab, internet: Network, ends: tuple[Endpoint, Endpoint]
) -> None:
    assert ends[0].addresses == ends[1].addresses
    exit = exit_of(lab, HOST, internet)
    assert exit is not None
    for version in VERSIONS:
        far = FAR[version]
        streams = [
            stream(end.namespace, lab.outside.far, far, port=5010 + index, behind=(far, 5010 + index))
            for index, end in enumerate(ends)
        ]
        assert all(each.wait_received(1 << 15) for each in streams)
        assert peers(lab, 5010) == peers(lab, 5011) == {exit.address(version)}
        assert all(end.ping(far).lost == 0 for end in ends)
        assert all(udp_passes(end.namespace, lab.outside.far, far, behind=(far, 5002)) for end in ends)
        assert all(each.stop().whole for each in streams)
    assert lab.differences() == {}


@pytest.mark.slow
def test_pings_with_one_number_to_one_address_are_all_answered(ends: tuple[Endpoint, Endpoint]) -> None:
    for version in VERSIONS:
        for end in (*ends, ends[0]):
            shown = end.exec("ping", "-e", "7", "-c", "5", "-i", "0.05", "-W", "1", FAR[version])
            assert " 0% packet loss" in shown, (end.name, shown)


def test_the_way_is_seen_from_inside_hop_by_hop(ends: tuple[Endpoint, Endpoint]) -> None:
    for version in VERSIONS:
        shown = ends[0].exec("traceroute", f"-{version}", "-n", "-w", "2", "-q", "1", FAR[version])
        gateway = "10.77.0.1" if version == 4 else "fd00:77::1"
        assert hops(shown) == [gateway, GATEWAY[version], FAR[version]], shown


@pytest.mark.slow
def test_the_host_answers_pings_of_its_own_address_and_nothing_else(lab: Lab, internet: Network) -> None:
    exit = exit_of(lab, HOST, internet)
    assert exit is not None
    for version in VERSIONS:
        address = exit.address(version) or ""
        assert lab.outside.ping(address).lost == 0
        far = lab.outside.far
        assert is_refused(far, far, address, port=5009, behind=(FAR[version], 5009))


def test_a_floating_address_is_its_endpoints_both_ways(
    lab: Lab, internet: Network, ends: tuple[Endpoint, Endpoint]
) -> None:
    end, far = ends[0], lab.outside.far
    with floating(lab, internet, end) as addresses:
        for version, address in addresses.items():
            inward = stream(far, end.namespace, address, behind=(own(end, version), 5001))
            assert inward.wait_received(1 << 15)
            assert udp_passes(far, end.namespace, address, behind=(own(end, version), 5002))
            outward = stream(end.namespace, far, FAR[version], port=5012, behind=(FAR[version], 5012))
            assert outward.wait_received(1 << 15)
            assert peers(lab, 5012) == {address}
            assert inward.stop().whole
            assert outward.stop().whole
            # From inside, by another tenant's endpoint on the same host.
            hairpin = stream(ends[1].namespace, end.namespace, address, behind=(own(end, version), 5001))
            assert hairpin.wait_received(1 << 15)
            assert hairpin.stop().whole
            shown = run(
                ("ip", "netns", "exec", far, "traceroute", f"-{version}", "-n", "-w", "2", "-q", "1", address)
            )
            exit = exit_of(lab, HOST, internet)
            assert exit is not None
            assert hops(shown)[-2:] == [exit.address(version), address], shown
            shown = ends[1].exec("traceroute", f"-{version}", "-n", "-w", "2", "-q", "1", address)
            assert hops(shown)[-2:] == [exit.address(version), address], shown
        zone = f"zone={nat_zone(ofport(end))}"
        assert any(address in each for each in tracked(end.host, zone) for address in addresses.values())
    wait_until(
        lambda: not any(a in each for each in tracked(end.host, zone) for a in addresses.values()),
        "nothing is known of them any more",
    )
    assert lab.differences() == {}


@pytest.mark.slow
def test_rules_of_a_stateless_port_judge_what_comes_in_and_what_comes_back(
    lab: Lab, internet: Network, ends: tuple[Endpoint, Endpoint], group: MakeGroup, rule: MakeRule
) -> None:
    end, far, raw = ends[0], lab.outside.far, group(stateful=False)
    port = end.record.port or ""
    pings = [partial(end.ping, FAR[version], count=1, wait_s=0.4) for version in VERSIONS]
    with floating(lab, internet, end) as addresses:
        lab.frontend.run(lambda intent: intent.members.add(raw.id, [port]))
        wait_until(lambda: all(ping().lost for ping in pings), "no answer comes in")
        rule(raw, Direction.INGRESS, protocol=Protocol.TCP, ports=(5001, 5001), on=(HOST,))
        for version, address in addresses.items():
            inward = stream(far, end.namespace, address, behind=(own(end, version), 5001))
            assert inward.wait_received(1 << 15)
            assert inward.stop().whole
            assert not udp_passes(far, end.namespace, address, behind=(own(end, version), 5002))
        rule(raw, Direction.INGRESS, protocol=Protocol.ICMP, on=(HOST,))
        assert not any(ping().lost for ping in pings)
    # Without floating addresses, the host's own stand in.
    wait_until(lambda: not any(ping().lost for ping in pings), "answers come in")
    lab.frontend.run(lambda intent: intent.members.remove(raw.id, [port]))


@pytest.mark.slow
def test_an_endpoint_takes_its_floating_addresses_with_it_under_streams(
    lab: Lab, internet: Network, tenants: tuple[Tenant, Tenant]
) -> None:
    end = tenants[1].endpoint(HOST, last=11)
    with floating(lab, internet, end) as addresses:
        streams = [
            stream(lab.outside.far, end.namespace, address, port=5020, behind=(own(end, version), 5020))
            for version, address in addresses.items()
        ]
        assert all(each.wait_received(1 << 15) for each in streams)
        for host in ("h2", HOST):
            end.move(host)
            lead_out(end)
            assert all(each.wait_received(1 << 15, timeout_s=30) for each in streams)
        assert all(each.stop().whole for each in streams)
    end.delete()


@pytest.mark.slow
def test_both_ends_learn_the_path_mtu_through_a_floating_address(
    lab: Lab, internet: Network, tenants: tuple[Tenant, Tenant]
) -> None:
    small = Tenant(lab, internet, mtu_bytes=1300)
    try:
        end, beside = small.endpoint("h2"), tenants[0].endpoint("h2", last=14)
        with floating(lab, internet, end) as addresses:
            for version, address in addresses.items():
                shown = run(
                    ("ip", "netns", "exec", lab.outside.far, "tracepath", f"-{version}", "-n", address)
                )
                assert "pmtu 1300" in shown, shown
                wait_until(lambda address=address: beside.ping(address, count=1).lost == 0, "it answers")
                assert path_mtu_bytes(beside.namespace, address, 5003) == 1300
                inward = stream(lab.outside.far, end.namespace, address, behind=(own(end, version), 5001))
                assert inward.wait_received(1 << 15)
                assert inward.stop().whole
    finally:
        small.remove()


@pytest.mark.slow
def test_endpoint_learns_the_path_mtu_outside_through_every_translation(
    lab: Lab, internet: Network, ends: tuple[Endpoint, Endpoint]
) -> None:
    try:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1300")
        with floating(lab, internet, ends[0]):
            for version in VERSIONS:
                for index, end in enumerate(ends):
                    outward = stream(
                        end.namespace,
                        lab.outside.far,
                        FAR[version],
                        port=5040 + index,
                        behind=(FAR[version], 5040 + index),
                    )
                    assert outward.wait_received(1 << 15)
                    assert outward.stop().whole
                    route = end.exec("ip", "route", "get", FAR[version])
                    assert "mtu 1300" in route, (end.name, route)
    finally:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1500")


def test_udp_sender_learns_the_path_mtu_outside(
    lab: Lab, internet: Network, ends: tuple[Endpoint, Endpoint]
) -> None:
    try:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1300")
        with floating(lab, internet, ends[0]):
            for version in VERSIONS:
                for end in ends:
                    assert path_mtu_bytes(end.namespace, FAR[version], 5050) == 1300, end.name
    finally:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1500")


def test_an_endpoint_that_forwards_tells_the_outside_what_fits_behind_it(
    lab: Lab, internet: Network, ends: tuple[Endpoint, Endpoint]
) -> None:
    end, far = ends[0], lab.outside.far
    with floating(lab, internet, end) as addresses:
        for version in VERSIONS:
            behind = own(end, version), 5060
            with asked(far, end.namespace, addresses[version], port=5060, behind=behind) as answering:
                client, client_port = answering.getpeername()[:2]
                tell_too_big(end.namespace, (client, client_port), behind, mtu_bytes=1300)
                wait_path_mtu(far, addresses[version], 1300)
    forget_sizes(far)


def test_an_endpoint_that_is_gone_leaves_no_connection(
    lab: Lab, internet: Network, tenants: tuple[Tenant, Tenant]
) -> None:
    end = tenants[0].endpoint(HOST, last=12)
    host = lab.host(HOST)
    for version in VERSIONS:
        wait_until(lambda version=version: end.ping(FAR[version], count=1).lost == 0, "the way is open")
        assert udp_passes(end.namespace, lab.outside.far, FAR[version], behind=(FAR[version], 5002))
    alias = str(alias_v4(ofport(end), SNAT_INDEX))
    assert any(alias in each for each in tracked(host))
    end.delete()
    wait_until(
        lambda: (
            not any(alias in each or own_of in each for each in tracked(host) for own_of in (end.v4, end.v6))
        ),
        "nothing is known of it any more",
    )
