"""The topology and the stream of its changes."""

import asyncio
import json

import pytest
from starlette.requests import Request
from tests.support.stores import FaultyStore

from plait.api import live
from plait.api.live import EventHistory, LiveTopology
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.store.api import StoreUnavailable
from plait.store.memory import MemoryStore

AVAILABLE = ("store", {"available": True, "reason": None})


class Served:
    """A `LiveTopology` that keeps three events, on a store that can fail."""

    def __init__(self):
        self.memory = MemoryStore()
        self.store = FaultyStore(self.memory)
        self.live = LiveTopology(self.store, max_events=3)
        self.running = asyncio.create_task(self.live.run())

    async def create(self, name, project="default"):
        await Intent(self.memory, project=project).routers.create(name)

    async def topology(self, project=None):
        return json.loads((await self.live.topology(request(), project)).body)

    async def stream(self, project=None, **resumption):
        return (await self.live.events(request(**resumption), project)).body_iterator

    async def follower(self, project=None):
        stream = await self.stream(project)
        assert await receive(stream) == AVAILABLE
        return stream


def request(after=None, last=None):
    headers = [] if last is None else [(b"last-event-id", str(last).encode())]
    query = "" if after is None else f"after={after}"
    return Request({"type": "http", "headers": headers, "query_string": query.encode()})


async def receive(stream):
    """Return the next event's name, and its data or the names in it."""
    fields = dict(line.split(": ", 1) for line in (await anext(stream)).decode().strip().split("\n"))
    data = json.loads(fields["data"])
    assert fields["event"] == "store" or int(fields["id"]) == data["revision"]
    return fields["event"], [each["name"] for each in data["events"]] if "events" in data else data


@pytest.fixture
async def served():
    served = Served()
    yield served
    await served.memory.close()
    served.running.cancel()


async def test_two_hundred_clients_share_one_watch_and_one_encoding(served):
    streams = [await served.follower() for _ in range(200)]
    await served.create("a")
    frames = [await anext(stream) for stream in streams]
    assert all(frame is frames[0] for frame in frames)
    assert [row["name"] for row in (await served.topology())["rows"]] == ["a"]
    assert served.store.asked.total() == 2


async def test_a_project_receives_nothing_of_another_and_only_states_of_hosts(served):
    stream = await served.follower("shop")
    await Intent(served.memory).hosts.create("h1", labels={"rack": "secret"})
    assert b"secret" not in await anext(stream)
    await served.create("secret")
    await served.create("own", "shop")
    assert await receive(stream) == ("changes", ["own"])
    assert "secret" not in str(await served.topology("shop"))
    assert str(await served.topology()).count("secret") == 2


async def test_a_client_resumes_after_its_last_event(served):
    stream, revisions = await served.follower(), []
    for name in "abcd":
        revisions.append((await served.topology())["revision"])
        await served.create(name)
        await receive(stream)
    assert await receive(await served.stream(after=revisions[1])) == ("changes", ["b"])
    assert await receive(await served.stream(after=revisions[1], last=revisions[3])) == ("changes", ["d"])
    for lost in (revisions[0], 999):
        assert await receive(await served.stream(last=lost)) == ("reset", {"revision": revisions[3] + 1})


async def test_a_slow_client_is_reset_and_delays_no_other(served):
    slow, fast = await served.follower(), await served.follower()
    for name in "abcd":
        await served.create(name)
        assert await receive(fast) == ("changes", [name])
    assert (await receive(slow))[0] == "reset"
    await served.create("e")
    assert await receive(slow) == ("changes", ["e"])


async def test_an_outage_is_reported_and_loses_no_change_despite_compaction(served):
    operator, member = await served.follower(), await served.follower("default")
    served.store.lose()
    assert "on purpose" in (await receive(operator))[1]["reason"]
    assert "on purpose" not in (await receive(member))[1]["reason"]
    assert not (await served.topology())["store"]["available"]
    await served.create("a")
    await served.memory.compact((await served.memory.get([])).revision)
    served.store.find()
    assert sorted([await receive(operator), await receive(operator)]) == [("changes", ["a"]), AVAILABLE]


async def test_requests_fail_while_the_store_has_never_answered():
    served = Served()
    served.store.lose()
    with pytest.raises(StoreUnavailable, match="on purpose"):
        await served.topology()
    served.running.cancel()


async def test_the_store_is_not_followed_before_the_first_client(served):
    await served.create("a")
    assert served.store.asked.total() == 0
    assert [row["name"] for row in (await served.topology())["rows"]] == ["a"]


async def test_the_watch_ends_without_clients_and_begins_again_for_the_next(served, monkeypatch):
    stalled, before = await served.follower(), await served.topology()
    later = live.monotonic() + live.IDLE_S + 1
    monkeypatch.setattr(live, "monotonic", lambda: later)
    ended = asyncio.create_task(served.live._news.wait())
    await served.create("a")
    await ended
    delivered = served.store.delivered.total()
    await served.create("b")
    assert await anext(stalled, None) is None
    stream = await served.stream(after=before["revision"])
    assert served.store.delivered.total() == delivered
    assert await receive(stream) == ("reset", {"revision": before["revision"] + 2})
    assert {row["name"] for row in (await served.topology())["rows"]} == {"a", "b"}


async def test_a_client_that_reads_its_stream_keeps_the_watch(served, monkeypatch):
    stream = await served.follower()
    for name in "abc":
        later = live.monotonic() + live.IDLE_S * 0.6
        monkeypatch.setattr(live, "monotonic", lambda later=later: later)
        await served.create(name)
        assert await receive(stream) == ("changes", [name])


async def test_streams_end_with_the_watch(served):
    stream = await served.follower()
    served.running.cancel()
    assert await anext(stream, None) is None


@pytest.mark.parametrize("text", ["", "-1", "x", "%D9%A3", "9" * 5000], ids=len)
async def test_a_malformed_revision_is_refused(served, text):
    with pytest.raises(Invalid, match="is not a number"):
        await served.stream(after=text)


def test_no_client_resumes_inside_a_step_or_from_before_a_restore():
    history = EventHistory(5, max_events=10)
    history.append(9, ["event"])
    assert [history.position_after(revision) for revision in (4, 5, 7, 9, 10)] == [None, 0, None, 1, None]
    history.append(3, ["event"])
    assert history.at(1) is None
    history.append(9, ["event"])
    history.append(10, ["event"])
    assert [history.position_after(revision) for revision in (9, 10)] == [None, history.end]
