"""The owner of a MAC that both a stranger and a port of ours claim."""

import msgspec
import pytest

from plait.model.entities import Endpoint
from plait.reach.api import Announced, Away, InSync, Left, ReachEvent, Withdrawn
from plait.reach.several_planes import Contested

MAC, OTHER_MAC = "02:00:00:00:00:01", "02:00:00:00:00:02"
PORT = Endpoint(network="n", port="p", mac=MAC, host="a")
STRANGER = Endpoint(network="n", port="mac-5000-020000000001", mac=MAC, host="vtep-172.16.0.99")
HERE, THERE = Announced(PORT), Announced(STRANGER)
NOT_HERE, NOT_THERE = Withdrawn("n", PORT.port), Withdrawn("n", STRANGER.port)
ELSEWHERE = Announced(msgspec.structs.replace(PORT, host="b"))
RENUMBERED = Announced(msgspec.structs.replace(PORT, mac=OTHER_MAC))
TWIN = Announced(msgspec.structs.replace(PORT, port="q"))
TENANT = Announced(msgspec.structs.replace(PORT, port="r", network="m"))


@pytest.mark.parametrize(
    ("received", "yielded"),
    [
        ([HERE, ELSEWHERE, NOT_HERE], [HERE, ELSEWHERE, NOT_HERE]),
        ([HERE, THERE, NOT_THERE], [HERE, THERE, NOT_HERE, HERE, NOT_THERE]),
        ([THERE, HERE, ELSEWHERE, NOT_THERE], [THERE, ELSEWHERE, NOT_THERE]),
        ([HERE, THERE, NOT_HERE, NOT_THERE], [HERE, THERE, NOT_HERE, NOT_THERE]),
        ([HERE, THERE, RENUMBERED], [HERE, THERE, NOT_HERE, RENUMBERED]),
        ([HERE, TWIN, TENANT], [HERE, TWIN, TENANT]),
        ([THERE, HERE, Left("n"), HERE], [THERE, Left("n"), HERE]),
        ([InSync("n"), Away()], [InSync("n"), Away()]),
    ],
)
def test_a_stranger_has_his_mac_while_he_is_there(
    received: list[ReachEvent], yielded: list[ReachEvent]
) -> None:
    contested = Contested()
    assert [event for each in received for event in contested.take(each)] == yielded


def test_withdrawn_endpoints_leave_nothing_contested() -> None:
    contested = Contested()
    for event in (HERE, THERE, RENUMBERED, NOT_THERE, NOT_HERE):
        list(contested.take(event))
    assert contested._by_mac == {}
