"""A tunnel packet counts only from a host's address, also if its connection goes past the switch."""

import socket
from functools import partial

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.support.traffic import crafted

from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Transport
from plait.model.underlay.tunnels import DEFAULT_PORTS


def bound(namespace: str, address: str, port: int) -> socket.socket:
    made = netns.inside(namespace, partial(socket.socket, socket.AF_INET, socket.SOCK_DGRAM))
    made.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
    made.bind((address, port))
    made.settimeout(10)
    return made


@pytest.mark.parametrize("outer_port", [50000, 62000], ids=["by the switch", "past the switch"])
def test_a_stranger_can_not_send_into_a_connection(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, outer_port: int
) -> None:
    of = network()
    server, client = endpoint(of, "h1"), endpoint(of, "h2")
    h1, h2, stranger = (lab.settings.underlay_address(number) for number in (1, 2, 0))

    def tunnel(source: str, data: bytes) -> None:
        inner = crafted.udp((client.mac, client.v4), (server.mac, server.v4), data)
        with bound(lab.settings.fabric, source, outer_port) as outer:
            header = b"\x08\0\0\0" + (of.vni << 8).to_bytes(4, "big")
            outer.sendto(header + inner, (h1, DEFAULT_PORTS[Transport.VXLAN]))

    def goes_past() -> bool:
        sending.sendto(b"real", (server.v4, 40001))
        ways = lab.host("h1").ask("fast_path")["ways"]
        return any(way["bytes"] for way in ways if way["destination"] == f"{server.v4} 40001")

    with bound(server.namespace, "", 40001) as receiving, bound(client.namespace, "", 40000) as sending:
        wait_until(goes_past, "the datagrams go past the switch")
        tunnel(stranger, b"from a stranger")
        tunnel(h2, b"from the address of h2")
        assert set(iter(partial(receiving.recv, 100), b"from the address of h2")) == {b"real"}
