"""Which UDP ports a host has for its tunnels, and which it needs besides."""

import pytest

from plait.model.entities import LiveHost, Transport
from plait.model.underlay.tunnels import Tunnel, needed, other_ports, own_ports

VXLAN = (Transport.VXLAN,)


def host(name: str, port: int | None = None, **fields: object) -> LiveHost:
    """Without a port as an old agent announces it."""
    ports = {} if port is None else {"vxlan_port": port}
    return LiveHost(name=name, vtep="172.16.0.9", **ports, **fields)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("configured", "before", "others", "chosen"),
    [
        ({}, None, [], 7948),
        ({}, None, [host("h2")], 4789),
        ({}, None, [host("h2"), host("h3", 9000), host("h4", 9000)], 9000),
        ({}, host("h1"), [host("h2", 7948)], 4789),
        ({Transport.VXLAN: 7000}, host("h1"), [host("h2")], 7000),
    ],
    ids=["first host", "joins old agents", "joins most", "keeps what firewalls know", "configured"],
)
def test_own_port(
    configured: dict[Transport, int], before: LiveHost | None, others: list[LiveHost], chosen: int
) -> None:
    assert own_ports(VXLAN, configured, before, others) == {Transport.VXLAN: chosen}


def vxlans(*ports: int) -> list[Tunnel]:
    return [Tunnel(Transport.VXLAN, port) for port in ports]


def test_a_cluster_with_one_port_needs_no_other() -> None:
    own = {Transport.VXLAN: 7948}

    assert needed(own, host("h1", 7948), [host("h2", 7948)], vxlans(4789, 7948)) == vxlans(7948)


def test_a_tunnel_is_needed_for_each_port_that_living_hosts_have() -> None:
    own = {Transport.VXLAN: 7948}

    assert needed(own, None, [host("h2"), host("h3", 9000)], []) == vxlans(7948, 4789, 9000)
    assert other_ports(own, [host("h2"), host("h3", 9000)]) == (4789, 9000)


def test_a_former_port_is_needed_until_others_know_the_new_one_and_send_there() -> None:
    own, existing = {Transport.VXLAN: 7948}, vxlans(4789, 7948)
    still_sends, sends_no_more = host("h2", 7948, sends_also_to=(4789,)), host("h2", 7948)

    assert needed(own, host("h1", 4789), [sends_no_more], existing) == vxlans(7948, 4789)
    assert needed(own, host("h1", 7948), [still_sends], existing) == vxlans(7948, 4789)
    assert needed(own, host("h1", 7948), [sends_no_more], existing) == vxlans(7948)


def test_transports_that_a_host_does_not_offer_need_nothing() -> None:
    other = host("h2", 9000, transports=(Transport.GENEVE,))

    assert needed({Transport.VXLAN: 7948}, None, [other], []) == vxlans(7948)
    assert needed({Transport.GRE: 0}, None, [host("h2")], []) == [Tunnel(Transport.GRE, 0)]
