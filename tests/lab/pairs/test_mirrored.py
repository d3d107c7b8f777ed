"""Mirrors in each lab of pairs: both directions are copied, once, and the packets themselves go on."""

from functools import partial

import pytest
from tests.lab.chains.conftest import Place
from tests.lab.fast_path.test_disabled import Talk, talking
from tests.lab.fast_path.test_mirrors import COUNT, arrives, copies_of, is_collected, mirrored
from tests.lab.routing.conftest import VERSIONS
from tests.support.traffic.wire import Wire

from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("version", VERSIONS)
def test_a_target_on_a_third_host_gets_both_directions(place: Place, version: int) -> None:
    source, target = place.clients[0], place.routed.endpoint(place.db, "h2")
    with (
        talking(source, place.server, version) as talk,
        Wire(target.namespace) as wire,
        mirrored(place.lab, source, to=target.record.port),
    ):
        _open(talk)
        for side in (0, 1):
            wait_until(partial(arrives, wire, partial(talk.send, side)), "copies arrive")
            assert len(copies_of(wire, partial(talk.send, side))) == COUNT
        assert talk.passed() == [50, 50]


@pytest.mark.parametrize("version", VERSIONS)
def test_a_collector_gets_both_directions(place: Place, version: int) -> None:
    source, peer = place.clients
    with talking(source, peer, version) as talk:
        _open(talk)
    is_collected(place.lab, source, peer, "vxlan", version)


def _open(talk: Talk) -> None:
    """Wait until packets pass, because only 16 of them can wait for a connection's number."""
    wait_until(lambda: talk.passed(1) == [1, 1], "the connection is open")
