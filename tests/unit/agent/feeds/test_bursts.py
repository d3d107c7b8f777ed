"""A burst of endpoints enters the view in few changes; single ones enter at once."""

import asyncio

from tests.unit.agent.feeds.test_feeds import Plane, endpoint, interested_in
from tests.unit.agent.scene import running, until

from plait.agent.engine import Engine
from plait.agent.feeds.reach import Bursts, ReachFeed
from plait.model.entities import Endpoint
from plait.reach.api import Announced, InSync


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
