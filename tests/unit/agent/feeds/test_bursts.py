"""A burst of endpoints enters the view in few changes; single ones enter at once."""

import asyncio

import pytest
from msgspec.structs import replace
from tests.histories.test_stores import rush
from tests.unit.agent.feeds.test_feeds import Plane, endpoint, interested_in
from tests.unit.agent.scene import port, running, until

from plait.agent.engine import Engine
from plait.agent.feeds.reach import Bursts, ReachFeed
from plait.model.entities import Endpoint, Port
from plait.model.view.records import Change
from plait.reach.api import Announced, InSync, Withdrawn


def test_steady_events_are_no_burst() -> None:
    bursts = Bursts()
    for number in range(1000):
        bursts.note_event(number / 150)
        assert not bursts.is_on(number / 150)


def test_a_burst_of_any_size_ends_soon_after_its_last_event() -> None:
    bursts = Bursts()
    for _ in range(10_000):
        bursts.note_event(5.0)
    assert bursts.is_on(5.1)
    assert not bursts.is_on(5.21)


async def test_endpoints_that_arrive_one_by_one_share_changes_after_the_first(monkeypatch) -> None:
    monkeypatch.setattr("plait.agent.feeds.reach.monotonic", lambda: 0.0)  # a burst on a busy machine, too
    plane, engine = Plane(), Engine("h1")
    async with running(ReachFeed(plane, engine, interested_in("red")).run()):
        plane.say(InSync("red"))
        for count in range(1, 1001):
            plane.say(Announced(endpoint(f"p{count}")))
            for _ in range(5):
                await asyncio.sleep(0)
            assert count > 30 or engine.view.count(Endpoint) == count
        await until(lambda: engine.view.count(Endpoint) == 1000)
    assert engine.changes < 400


OWN = endpoint("own", host="h1")


def after(*events: Announced | Withdrawn, wait_s: float) -> tuple[Endpoint | None, int]:
    """Return the view's record of this host's port some time after events, and the changes of the view."""

    engine = Engine("h1")

    async def follow() -> None:
        plane = Plane()
        engine.change([Change(Port, "own", port("own"))])
        async with running(ReachFeed(plane, engine, interested_in("red")).run()):
            plane.say(InSync("red"))
            for event in events:
                await asyncio.sleep(0.01)
                plane.say(event)
            await asyncio.sleep(wait_s)

    rush(follow())
    return engine.view.get(Endpoint, "own"), engine.changes - 1


def test_the_host_s_own_announcements_share_one_late_change() -> None:
    named = replace(OWN, names=("web",))
    assert after(Announced(OWN), Announced(named), wait_s=0.01) == (None, 0)
    assert after(Announced(OWN), Announced(named), wait_s=5) == (named, 1)


def test_another_host_s_announcement_takes_the_host_s_own_along() -> None:
    assert after(Announced(OWN), Announced(endpoint("far")), wait_s=0.01) == (OWN, 1)


def test_an_own_announcement_does_not_outlive_its_withdrawal() -> None:
    assert after(Announced(OWN), Withdrawn("red", "own"), wait_s=5)[0] is None


@pytest.mark.parametrize("former", [endpoint("own", host="h2"), replace(OWN, ips=("10.0.0.50",))])
def test_an_own_announcement_enters_at_once_if_it_changes_a_host_or_an_address(former: Endpoint) -> None:
    assert after(Announced(former), wait_s=0.01) == (former, 1)
    assert after(Announced(former), Announced(OWN), wait_s=0.01) == (OWN, 2)
