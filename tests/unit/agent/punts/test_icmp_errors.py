"""Senders and addresses of ICMP errors when a packet goes no further. The world is that of routed traces."""

from functools import partial
from ipaddress import ip_address

import pytest
from tests.trace.scenes.routed_scene import A, B, M, X, gateway_mac, world
from tests.trace.scenes.scene import TUNNELS
from tests.trace.scenes.service_scene import Kept

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Onward, Punted
from plait.agent.punts.icmp_errors import answer_with
from plait.apps.balance import PORT_UNKNOWN
from plait.flows.address_numbers import mac_number
from plait.flows.pipeline import Table
from plait.flows.registers import ROUTER
from plait.model.entities import Transport
from plait.model.routing.routers import RouterInterface
from plait.model.view.lens import Lens
from plait.model.view.records import Change
from plait.model.view.view import View
from plait.wire.errors import MalformedMessage
from plait.wire.icmp import IcmpError
from plait.wire.openflow.actions import resubmit

R1, R3 = 1001, 1003
WEB, DB, TWIN = 100, 200, 400
OTHERS = [IcmpError.TIME_EXCEEDED, IcmpError.NO_ROUTE, IcmpError.NO_HOST]


@pytest.fixture
def view() -> View:
    engine = Engine("h1")
    engine.view = world()
    return engine.view


def v4(source: str, target: str, payload: bytes = bytes(8)) -> bytes:
    length = (20 + len(payload)).to_bytes(2, "big")
    ends = ip_address(source).packed + ip_address(target).packed
    return bytes(12) + b"\x08\0\x45\0" + length + b"\0\0\0\0\x40\x11\0\0" + ends + payload


def v6(source: str, target: str, payload: bytes = bytes(8)) -> bytes:
    ends = ip_address(source).packed + ip_address(target).packed
    return bytes(12) + b"\x86\xdd\x60\0\0\0" + len(payload).to_bytes(2, "big") + b"\x11\x40" + ends + payload


def heads(answer: bytes | None) -> tuple[str, str, str, str]:
    """MACs to and from, addresses from and to."""
    assert answer is not None
    start, size = (26, 4) if answer[12] == 8 else (22, 16)
    source, target = answer[start : start + size], answer[start + size : start + 2 * size]
    return answer[:6].hex(":"), answer[6:12].hex(":"), str(ip_address(source)), str(ip_address(target))


@pytest.mark.parametrize("error", OTHERS)
def test_the_gateway_of_the_senders_network_tells(view: View, error: IcmpError) -> None:
    tell = partial(answer_with, view, error)
    # By the time that nobody has the address, the packet is in the network where it was to end.
    for vni in (WEB, DB):
        answer = tell(Punted(1, vni, v4(A.ip, "10.2.0.99"), router=R1))
        assert heads(answer) == (A.mac, gateway_mac("web", 4), "10.1.0.1", A.ip)
        answer = tell(Punted(1, vni, v6(A.ip6, "fd00:2::99"), router=R1))
        assert heads(answer) == (A.mac, gateway_mac("web", 6), "fd00:1::1", A.ip6)
    answer = tell(Punted(4, TWIN, v4(X.ip, B.ip), router=R3))
    assert heads(answer) == (X.mac, gateway_mac("twin", 4), "10.1.0.1", X.ip)


def test_the_error_for_a_large_routed_packet_has_the_mtu_of_the_next_network(view: View) -> None:
    tell = partial(answer_with, view, IcmpError.TOO_BIG)
    answer = tell(Punted(1, DB, v4(A.ip, B.ip, bytes(1380)), router=R1))
    assert heads(answer) == (A.mac, gateway_mac("web", 4), "10.1.0.1", A.ip)
    assert answer is not None
    assert (answer[34], answer[35], int.from_bytes(answer[40:42], "big")) == (3, 4, 1300)
    answer = tell(Punted(1, DB, v6(A.ip6, B.ip6, bytes(1380)), router=R1))
    assert heads(answer) == (A.mac, gateway_mac("web", 6), "fd00:1::1", A.ip6)
    assert answer is not None
    assert (answer[54], answer[55], int.from_bytes(answer[58:62], "big")) == (2, 0, 1300)
    # In a router's own VNI it is on its way to a router elsewhere.
    answer = tell(Punted(1, R1, v4(A.ip, "192.168.0.1", bytes(1500)), router=R1))
    assert answer is not None
    assert int.from_bytes(answer[40:42], "big") == 1430


def test_sender_behind_a_remote_router_gets_errors_from_the_receivers_gateway(
    view: View,
) -> None:
    by_tunnel = TUNNELS[Transport.VXLAN]
    for error in (*OTHERS, IcmpError.TOO_BIG):
        for packet, gateway in (
            (v4("192.168.0.1", B.ip), "10.2.0.1"),
            (v6("fd00:50::1", B.ip6), "fd00:2::1"),
            (v4("192.168.0.1", "10.99.0.1"), "10.1.0.1"),
        ):
            answer = answer_with(view, error, Punted(by_tunnel, DB, packet, router=R1))
            assert isinstance(answer, Onward)
            assert answer.actions == ROUTER.set(R1) + resubmit(Table.ROUTE)
            recipient = str(ip_address(packet[26:30] if packet[12] == 8 else packet[22:38]))
            assert heads(answer.frame)[2:] == (gateway, recipient)
    asked = answer_with(
        view, IcmpError.NO_PORT, Punted(by_tunnel, 0, v4("192.168.0.1", "10.2.0.1"), router=R1)
    )
    assert isinstance(asked, Onward)
    assert heads(asked.frame)[2:] == ("10.2.0.1", "192.168.0.1")


def test_port_unreachable_comes_from_the_address_that_was_asked(view: View) -> None:
    tell = partial(answer_with, view, IcmpError.NO_PORT)
    for asked in ("10.1.0.1", "10.2.0.1", "10.3.0.1"):
        answer = tell(Punted(1, WEB, v4(A.ip, asked), router=R1))
        assert heads(answer) == (A.mac, gateway_mac("web", 4), asked, A.ip)


def test_port_unreachable_of_a_service_comes_from_the_service(view: View) -> None:
    frame = mac_number("02:77:00:00:00:01").to_bytes(6, "big") + mac_number(A.mac).to_bytes(6, "big")
    for packet, own, asked in (
        (v4(A.ip, "10.1.0.200"), A.ip, "10.1.0.200"),
        (v6(A.ip6, "fd00:1::c8"), A.ip6, "fd00:1::c8"),
    ):
        answer = answer_with(view, IcmpError.NO_PORT, Punted(1, WEB, frame + packet[12:]))
        assert heads(answer) == (A.mac, "02:77:00:00:00:01", asked, own)


def test_ipv6_sender_to_a_service_gets_errors_that_quote_its_original_packet() -> None:
    kept = Kept()
    engine = Engine("h1")
    engine.view = kept.view
    number = Lens(kept.view).service_number("shop", "udp", 53)
    assert number is not None
    tell = partial(answer_with, engine.view, IcmpError.TOO_BIG)
    to_backend = v6(A.ip6, B.ip6, (49152).to_bytes(2, "big") + (5353).to_bytes(2, "big") + bytes(1380))
    for register, port in ((number, 53), (number | PORT_UNKNOWN, 5353)):
        answer = tell(Punted(1, DB, to_backend, router=R1, next_hop=register))
        assert heads(answer) == (A.mac, gateway_mac("web", 6), "fd00:1::1", A.ip6)
        assert answer is not None
        quoted = answer[62:]
        assert str(ip_address(quoted[24:40])) == "fd00:1::c8"
        assert (int.from_bytes(quoted[40:42], "big"), int.from_bytes(quoted[42:44], "big")) == (49152, port)


def test_inside_a_network_the_receiver_tells(view: View) -> None:
    frame = bytes(6) + mac_number(A.mac).to_bytes(6, "big") + v4(A.ip, "10.1.0.20")[12:]
    answer = answer_with(view, IcmpError.TOO_BIG, Punted(1, WEB, frame))
    assert heads(answer) == (A.mac, "00:00:00:00:00:00", "10.1.0.20", A.ip)


def test_icmp_error_comes_from_the_interface_of_the_senders_subnet(view: View) -> None:
    other = RouterInterface(
        router="r1", network="web", subnet="another", prefix="10.6.0.0/24", address="10.6.0.1",
        mac="02:00:00:00:77:01",
    )  # fmt: skip
    view.apply([Change(RouterInterface, other.id, other)])
    tell = partial(answer_with, view, IcmpError.NO_ROUTE)
    assert heads(tell(Punted(5, WEB, v4("10.6.0.7", "10.99.0.1"), router=R1)))[1:3] == (other.mac, "10.6.0.1")
    # A sender that no subnet has is behind an endpoint that may send from any address.
    assert heads(tell(Punted(5, WEB, v4("8.8.8.8", "10.99.0.1"), router=R1)))[0] == M.mac


@pytest.mark.parametrize("target", ["10.1.0.255", "10.2.0.255", "10.3.0.255"])
def test_packet_to_a_subnet_broadcast_causes_no_icmp_error(view: View, target: str) -> None:
    assert answer_with(view, IcmpError.NO_HOST, Punted(1, WEB, v4(A.ip, target), router=R1)) is None


@pytest.mark.parametrize(
    "punted",
    [
        Punted(99, WEB, v4(A.ip, B.ip), router=R1),
        Punted(1, WEB, v4(A.ip, B.ip), router=R3),
        Punted(1, WEB, v4(A.ip, B.ip), router=4711),
        Punted(1, WEB, v4(A.ip, B.ip)),
        Punted(1, WEB, v4("224.0.0.1", B.ip), router=R1),
    ],
    ids=["a port that is gone", "another network's router", "no router", "none at all", "a sender of many"],
)
def test_no_error_is_sent_without_a_router_or_a_unicast_sender(view: View, punted: Punted) -> None:
    assert answer_with(view, IcmpError.TIME_EXCEEDED, punted) is None


def test_icmp_errors_refuse_an_invalid_packet(view: View) -> None:
    for error in IcmpError:
        with pytest.raises(MalformedMessage):
            answer_with(view, error, Punted(1, WEB, b"\0" * 30, router=R1))
