"""Endpoints ask addresses outside that lead to endpoints, themselves included; IPv6 leaves as it is."""

import pytest
from tests.lab.outside.north_south import VERSIONS, floating, published, stream, wait_open
from tests.lab.outside.ways import Inside, exit_of, wait_leads_out

from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V6
from plait.lab.streams import TcpStream
from plait.model.entities import Network

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def ends(inside: Inside) -> tuple[Endpoint, ...]:
    """Two of one network on h1, one on h2."""
    made = tuple(inside.endpoint(host) for host in ("h1", "h1", "h2"))
    for end in made:
        wait_leads_out(end)
    return made


def own(end: Endpoint, version: int) -> str:
    return end.v4 if version == 4 else end.v6


def passes(opened: TcpStream) -> bool:
    return bool(opened.wait_received(1 << 15)) and opened.stop().whole


def test_floating_address_answers_every_client(
    lab: Lab, internet: Network, ends: tuple[Endpoint, ...]
) -> None:
    for target in ends[1:]:
        with floating(lab, internet, target) as addresses:
            for version, address in addresses.items():
                for client in ends:
                    behind = own(target, version), 5001
                    assert passes(stream(client.namespace, target.namespace, address, behind=behind))


def test_published_port_answers_every_client(lab: Lab, internet: Network, ends: tuple[Endpoint, ...]) -> None:
    for target in ends[1:]:
        with published(lab, internet, target, "8070:80/tcp"):
            for host in lab.hosts:
                exit = exit_of(lab, host, internet)
                assert exit is not None
                for version in VERSIONS:
                    address, behind = exit.address(version) or "", (own(target, version), 80)
                    wait_open(lab, target, address, 8070, behind)
                    for client in ends:
                        opened = stream(client.namespace, target.namespace, address, port=8070, behind=behind)
                        assert passes(opened)


def test_endpoint_with_a_floating_address_reaches_one_with_routed_ipv6(
    lab: Lab, internet: Network, ends: tuple[Endpoint, ...]
) -> None:
    other = Inside(lab, internet)
    try:
        client = other.endpoint("h1")
        wait_leads_out(client)
        with floating(lab, internet, client):
            for target in ends:
                behind = target.v6, 5001
                assert passes(stream(client.namespace, target.namespace, target.v6, behind=behind))
                assert target.ping(FAR_V6).lost == 0
    finally:
        other.remove()
    assert lab.differences() == {}
