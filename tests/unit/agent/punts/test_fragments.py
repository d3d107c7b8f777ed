"""Fragments to a host's own address go on with the port that the first of their datagram names."""

import pytest
from tests.unit.wire.test_fragment import Make, v4, v6

from plait.agent.punts.dispatch import Onward, Punted
from plait.agent.punts.services import REMEMBERED_MAX, Fragments
from plait.apps.nat_exceptions import fragment_link
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, NETWORK
from plait.wire.openflow.actions import resubmit

WAY = NETWORK.set(900) + LINK.set(fragment_link(17, 5060)) + resubmit(Table.ENTER)


@pytest.mark.parametrize("make", [v4, v6])
def test_each_fragment_gets_the_port_of_its_datagram_and_a_lone_one_ends(make: Make) -> None:
    service = Fragments()
    for _ in range(2):
        for frame in (make(0, True), make(1480, True), make(2960, False)):
            assert service.forward(Punted(7, 900, frame)) == Onward(frame, WAY)
        assert service.forward(Punted(7, 900, make(2960, False))) is None


def test_datagrams_that_never_end_push_out_the_oldest() -> None:
    service = Fragments()

    def frame(id: int, offset: int) -> bytes:
        made = v4(offset, True)
        return made[:18] + id.to_bytes(2, "big") + made[20:]

    for id in range(REMEMBERED_MAX + 1):
        service.forward(Punted(7, 900, frame(id, 0)))
    assert service.forward(Punted(7, 900, frame(0, 1480))) is None
    assert service.forward(Punted(7, 900, frame(1, 1480))) is not None


def test_fragments_to_a_service_come_in_again_as_the_endpoint_sent_them() -> None:
    first = v4(0, True)
    way = LINK.set(fragment_link(17, 5060)) + resubmit(Table.CLASSIFY)
    assert Fragments().forward(Punted(7, 900, first, table=Table.BACKEND)) == Onward(first, way, 7)
