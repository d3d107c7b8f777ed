"""Ports published at hosts: the client's address is kept, answers leave by the host that was asked."""

from collections.abc import Iterator

import pytest
from tests.lab.outside.north_south import (
    VERSIONS,
    Tenant,
    asked,
    downloads,
    forget_sizes,
    is_refused,
    ofport,
    path_mtu_bytes,
    published,
    reported_mtu_bytes,
    stream,
    tracked,
    udp_passes,
    wait_open,
)
from tests.lab.outside.ways import exit_of

from plait.flows.zones import nat_zone
from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.security.policy import Direction, Protocol

FAR = {4: FAR_V4, 6: FAR_V6}


@pytest.fixture(scope="module")
def tenant(lab: Lab, internet: Network) -> Iterator[Tenant]:
    made = Tenant(lab, internet)
    yield made
    made.remove()


@pytest.fixture(scope="module")
def ends(lab: Lab, internet: Network, tenant: Tenant) -> dict[str, Endpoint]:
    """One on each host, by host; both hosts have addresses outside."""
    made = {host: tenant.endpoint(host, last=10 + index) for index, host in enumerate(lab.hosts)}
    for host in made:
        wait_until(lambda host=host: len(at(lab, internet, host)) == 2, f"{host} is outside")
    return made


def at(lab: Lab, internet: Network, host: str) -> dict[int, str]:
    """The host's addresses outside, by version."""
    exit = exit_of(lab, host, internet)
    found = {version: exit.address(version) if exit else None for version in VERSIONS}
    return {version: address for version, address in found.items() if address is not None}


def own(end: Endpoint, version: int) -> str:
    return end.v4 if version == 4 else end.v6


def peers(end: Endpoint) -> set[str]:
    """From where connections come."""
    shown = end.exec("ss", "-Htn", "state", "established")
    return {line.split()[3].rpartition(":")[0].strip("[]") for line in shown.splitlines()}


def test_a_published_port_is_at_every_host_and_the_endpoint_sees_the_client(
    lab: Lab, internet: Network, ends: dict[str, Endpoint]
) -> None:
    far = lab.outside.far
    for end in ends.values():
        with published(lab, internet, end, "8080:80/tcp"), published(lab, internet, end, "8053:53/udp"):
            for host in lab.hosts:
                for version, address in at(lab, internet, host).items():
                    behind = own(end, version), 80
                    wait_open(lab, end, address, 8080, behind)
                    inward = stream(far, end.namespace, address, port=8080, behind=behind)
                    assert inward.wait_received(1 << 15)
                    assert peers(end) == {FAR[version]}
                    assert inward.stop().whole
                    assert udp_passes(far, end.namespace, address, port=8053, behind=(own(end, version), 53))
            zone = f"zone={nat_zone(ofport(end))}"
            assert any("dport=8080" in each for each in tracked(end.host, zone))
        wait_until(
            lambda end=end, zone=zone: not any("dport=80" in each for each in tracked(end.host, zone)),
            "nothing is known of what came in by it",
        )
    assert lab.differences() == {}


@pytest.mark.slow
def test_a_port_published_at_one_host_is_there_alone(
    lab: Lab, internet: Network, ends: dict[str, Endpoint]
) -> None:
    end = ends["h1"]
    with published(lab, internet, end, "8081:80/tcp", host="h2"):
        for version in VERSIONS:
            behind = own(end, version), 80
            wait_open(lab, end, at(lab, internet, "h2")[version], 8081, behind)
            other = at(lab, internet, "h1")[version]
            assert is_refused(lab.outside.far, end.namespace, other, port=8081, behind=behind)


@pytest.mark.slow
def test_published_ports_are_reached_from_inside_even_by_the_endpoint_itself(
    lab: Lab, internet: Network, ends: dict[str, Endpoint]
) -> None:
    for end in ends.values():
        with published(lab, internet, end, "8082:80/tcp"):
            for host in lab.hosts:
                for version, address in at(lab, internet, host).items():
                    behind = own(end, version), 80
                    wait_open(lab, end, address, 8082, behind)
                    for client in ends.values():
                        hairpin = stream(client.namespace, end.namespace, address, port=8082, behind=behind)
                        assert hairpin.wait_received(1 << 15)
                        assert hairpin.stop().whole


def test_a_clients_path_is_found_by_its_size_wherever_the_endpoint_is(
    lab: Lab, internet: Network, ends: dict[str, Endpoint]
) -> None:
    with published(lab, internet, ends["h2"], "8083:80/udp"):
        for host in lab.hosts:
            for version, address in at(lab, internet, host).items():
                assert path_mtu_bytes(lab.outside.far, address, 8083) == 1450, (host, version)


@pytest.mark.slow
def test_endpoint_learns_the_path_mtu_outside_through_a_published_port(
    lab: Lab, internet: Network, ends: dict[str, Endpoint]
) -> None:
    try:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1300")
        for number, end in enumerate(ends.values(), 8090):
            with published(lab, internet, end, f"{number}:80/tcp"):
                for host in lab.hosts:
                    for version, address in at(lab, internet, host).items():
                        behind, far = (own(end, version), 80), lab.outside.far
                        wait_open(lab, end, address, number, behind)
                        end.exec("ip", f"-{version}", "route", "flush", "cache")
                        assert downloads(
                            far, end.namespace, address, port=number, behind=behind, size=1 << 18
                        ), (end.name, host, version)
    finally:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1500")


def test_udp_server_learns_the_path_mtu_outside_through_a_published_port(
    lab: Lab, internet: Network, ends: dict[str, Endpoint]
) -> None:
    far = lab.outside.far
    try:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1300")
        for number, end in enumerate(ends.values(), 8095):
            with published(lab, internet, end, f"{number}:80/udp"):
                for host in lab.hosts:
                    for version, address in at(lab, internet, host).items():
                        forget_sizes(end.namespace)
                        behind = own(end, version), 80
                        with asked(far, end.namespace, address, port=number, behind=behind) as answering:
                            assert reported_mtu_bytes(answering) == 1300, (end.name, host, version)
    finally:
        lab.outside.run("ip", "link", "set", "far", "mtu", "1500")


def test_the_receivers_rules_judge_the_client_outside_by_its_address(
    lab: Lab, internet: Network, tenant: Tenant
) -> None:
    async def make(intent: Intent) -> None:
        await intent.groups.create("served", isolated=True)
        for prefix in (f"{FAR_V4}/32", f"{FAR_V6}/128"):
            await intent.rules.add(
                "served", Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80), cidr=prefix
            )

    lab.frontend.run(make)
    try:
        end = tenant.endpoint("h2", groups=("served",), last=30)
        with published(lab, internet, end, "8084:80/tcp"), published(lab, internet, end, "8085:81/tcp"):
            for host in lab.hosts:
                for version, address in at(lab, internet, host).items():
                    wait_open(lab, end, address, 8084, (own(end, version), 80))
                    for source, number in ((lab.outside.far, 8085), (lab.outside.namespace, 8084)):
                        behind = own(end, version), 80 if number == 8084 else 81
                        assert is_refused(source, end.namespace, address, port=number, behind=behind)
        end.delete()
    finally:
        lab.frontend.run(lambda intent: intent.groups.delete("served"))
