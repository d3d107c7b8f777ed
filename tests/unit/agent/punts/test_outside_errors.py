"""ICMP errors to senders outside. The world is that of traces to outside."""

from functools import partial

import pytest
from tests.trace.scenes.outside_scene import (
    CLIENT,
    EXIT_MAC,
    EXITS,
    FLOATING,
    FLOATING_MAC,
    UPLINK,
    WAN_VNI,
    view_of,
)
from tests.unit.agent.punts.test_icmp_errors import heads, v4, v6

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Onward, Punted
from plait.agent.punts.icmp_errors import answer_with
from plait.apps.router_rules import HAIRPIN_IN_PORT
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.model.entities import Network
from plait.model.routing.external import HostSnatAddresses
from plait.model.view.records import Change
from plait.model.view.view import View
from plait.wire.icmp import IcmpError
from plait.wire.openflow.actions import resubmit

WEB = 100
NOBODY = "00:00:00:00:00:00"
"""The MACs of the packets that cause errors."""


def view(*more: Change) -> View:
    engine = Engine("h1")
    engine.view = view_of("h1", *more)
    return engine.view


def frame(version: int, target: str) -> bytes:
    return (v6 if version == 6 else v4)(CLIENT[version == 6], target, bytes(1400))


def mtu_bytes(answer: bytes | Onward | None) -> int:
    assert isinstance(answer, bytes)
    return int.from_bytes(answer[40:42] if answer[12] == 8 else answer[58:62], "big")


@pytest.mark.parametrize("version", [4, 6])
def test_the_hosts_own_address_tells_of_a_used_up_ttl(version: int) -> None:
    tell = partial(answer_with, view(), IcmpError.TIME_EXCEEDED)
    answer = tell(Punted(UPLINK, WEB, frame(version, FLOATING[version == 6])))
    is_v6 = version == 6
    assert heads(answer) == (NOBODY, EXIT_MAC["h1"], EXITS["h1"][is_v6], CLIENT[is_v6])


@pytest.mark.parametrize("version", [4, 6])
def test_it_tells_what_fits_where_the_packet_was_about_to_go(version: int) -> None:
    for vni, size_bytes in ((WEB, 1450), (WAN_VNI, 1400)):
        tell = partial(answer_with, view(), IcmpError.TOO_BIG)
        answer = tell(Punted(UPLINK, vni, frame(version, FLOATING[version == 6])))
        assert mtu_bytes(answer) == size_bytes


def test_without_an_own_address_the_one_speaks_that_it_was_for() -> None:
    tell = partial(answer_with, view(Change(HostSnatAddresses, "wan/h1", None)), IcmpError.TIME_EXCEEDED)
    assert heads(tell(Punted(UPLINK, WEB, frame(4, FLOATING[0])))) == (NOBODY, NOBODY, FLOATING[0], CLIENT[0])


def test_an_endpoint_gets_the_mtu_of_the_external_network() -> None:
    small = Network(id="wan", name="wan", vni=WAN_VNI, physical="wan", mtu_bytes=1300)
    tell = partial(answer_with, view(Change(Network, "wan", small)), IcmpError.TOO_BIG)
    answer = tell(Punted(1, WAN_VNI, v4("10.1.0.10", CLIENT[0], bytes(1400)), router=1001, table=Table.EXIT))
    assert mtu_bytes(answer) == 1300
    assert heads(answer)[2:] == ("10.1.0.1", "10.1.0.10")


@pytest.mark.parametrize("version", [4, 6])
def test_inside_sender_gets_errors_through_its_outside_address(version: int) -> None:
    is_v6 = version == 6
    target, source = EXITS["h1"][is_v6], FLOATING[is_v6]
    packet = (v6 if is_v6 else v4)(source, target)
    frame = packet[:6] + bytes.fromhex(FLOATING_MAC[version].replace(":", "")) + packet[12:]
    onward = answer_with(view(), IcmpError.TIME_EXCEEDED, Punted(HAIRPIN_IN_PORT, WEB, frame))
    assert isinstance(onward, Onward)
    assert heads(onward.frame) == (FLOATING_MAC[version], EXIT_MAC["h1"], target, source)
    assert onward.actions == NETWORK.set(WAN_VNI) + resubmit(Table.ENTER)
