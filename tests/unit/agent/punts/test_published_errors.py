"""Errors about what published ports answered, on their way to whom they are about."""

from ipaddress import ip_address

import pytest
from tests.trace.scenes.outside_scene import CLIENT, EXITS, UPLINK, VTEPS, WAN_VNI, view_of

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Punted
from plait.agent.punts.icmp_forwarding import forward_published_error
from plait.apps.published import marker_mac
from plait.flows.actions import tunnel_to
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.model.view.view import View
from plait.wire.errors import MalformedMessage
from plait.wire.openflow.actions import resubmit, set_field

ROUTER = ("198.51.100.1", "2001:db8:1::1")


def view() -> View:
    engine = Engine("h1")
    engine.view = view_of("h1")
    return engine.view


def v4(source: str, target: str, protocol: int, payload: bytes) -> bytes:
    head = b"\x45\0" + (20 + len(payload)).to_bytes(2, "big") + b"\0\0\0\0\x40" + bytes((protocol, 0, 0))
    return head + ip_address(source).packed + ip_address(target).packed + payload


def v6(source: str, target: str, protocol: int, payload: bytes) -> bytes:
    head = b"\x60\0\0\0" + len(payload).to_bytes(2, "big") + bytes((protocol, 64))
    return head + ip_address(source).packed + ip_address(target).packed + payload


def error(version: int, number: int, protocol: int = 6) -> bytes:
    """Too big: the answer of the published port `number` to the client."""
    is_v6 = version == 6
    packet, ethertype = (v6, b"\x86\xdd") if is_v6 else (v4, b"\x08\0")
    at, client = EXITS["h1"][is_v6], CLIENT[is_v6]
    answer = packet(at, client, protocol, number.to_bytes(2, "big") + b"\x13\x88" + bytes(16))
    head = bytes((2, 0) if is_v6 else (3, 4)) + bytes(4) + (1300).to_bytes(2, "big")
    return bytes(12) + ethertype + packet(ROUTER[is_v6], at, 58 if is_v6 else 1, head + answer)


@pytest.mark.parametrize("version", [4, 6])
def test_they_go_the_way_of_the_published_port(version: int) -> None:
    as_published = NETWORK.set(WAN_VNI)
    for number, actions in (
        (8080, set_field("eth_src", marker_mac("p8080")) + resubmit(Table.ENTER)),
        (
            8081,
            set_field("eth_src", marker_mac("p8081")) + tunnel_to(VTEPS["h2"]) + resubmit(Table.TRANSPORT),
        ),
    ):
        frame = error(version, number)
        onward = forward_published_error(view(), Punted(UPLINK, WAN_VNI, frame))
        assert onward is not None
        assert (onward.frame, onward.actions) == (frame, as_published + actions)


@pytest.mark.parametrize(("number", "protocol"), [(8082, 6), (8080, 17), (9000, 17)])
def test_icmp_error_for_an_unpublished_port_is_dropped(number: int, protocol: int) -> None:
    for version in (4, 6):
        assert (
            forward_published_error(view(), Punted(UPLINK, WAN_VNI, error(version, number, protocol))) is None
        )


@pytest.mark.parametrize("version", [4, 6])
def test_an_error_that_quotes_too_little_is_refused(version: int) -> None:
    whole = error(version, 8080)
    shortest = len(whole) - 16
    for size in range(14, shortest):
        with pytest.raises(MalformedMessage):
            forward_published_error(view(), Punted(UPLINK, WAN_VNI, whole[:size]))
    assert forward_published_error(view(), Punted(UPLINK, WAN_VNI, whole[:shortest])) is not None
