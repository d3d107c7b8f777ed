"""Errors of tunnels that can't be made, and how the ports of the userspace datapath are kept."""

import socket

import pytest
from tests.support.ports import free_ports

from plait.agent.switch.tunnel_ports import problem
from plait.model.entities import LiveHost, Transport
from plait.model.underlay.tunnels import Tunnel
from plait.net.transport.sockets import UdpPorts, in_use

OWN = {Transport.VXLAN: 7948, Transport.GENEVE: 7949, Transport.GRE: 0}
OLD = [LiveHost(name=f"h{number}", vtep="172.16.0.9") for number in range(2, 7)]


@pytest.mark.parametrize(
    ("tunnel", "hosts", "way_out"),
    [
        (Tunnel(Transport.VXLAN, 7948), 0, "choose another port (option vxlan_port)"),
        (
            Tunnel(Transport.GENEVE, 6081),
            2,
            "to reach h2, h3 choose another port there (their option geneve_port)",
        ),
        (Tunnel(Transport.VXLAN, 4789), 5, "to reach h2, h3, h4 and 2 more choose another port there"),
        (Tunnel(Transport.GRE, 0), 0, "remove gre from option transports"),
    ],
)
def test_a_taken_port_is_reported_with_a_way_out(tunnel: Tunnel, hosts: int, way_out: str) -> None:
    assert problem({tunnel: "taken"}, OWN, OLD[:hosts]).startswith(f"{tunnel}: taken: {way_out}")


def test_a_taken_port_that_no_host_needs_any_more_is_no_problem() -> None:
    assert problem({Tunnel(Transport.VXLAN, 4789): "taken"}, OWN, []) == ""


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_ports_are_held_until_they_are_not_wanted_and_never_taken_from_others(address: str) -> None:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    held = UdpPorts(address)
    with socket.socket(family, socket.SOCK_DGRAM) as other, socket.socket(family, socket.SOCK_DGRAM) as late:
        taken, free = free_ports(2)
        other.bind((address, taken))

        assert held.hold([taken, free]) == {taken}
        assert in_use([taken, free]) == {taken, free}
        with pytest.raises(OSError, match="in use"):
            late.bind((address, free))
        other.close()
        assert held.hold([taken]) == frozenset()
        late.bind((address, free))
        held.hold([])
