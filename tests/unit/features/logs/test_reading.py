"""Logs on their whole path from Docker through the agent to the caller, on loopback."""

import asyncio
import itertools
import time
import tracemalloc
from contextlib import AsyncExitStack, aclosing, closing
from functools import partial

import pytest
from tests.support.log_hosts import ERR, OUT, frame, log_host
from tests.unit.cluster.confinement.scene import CONFINED, store_with

from plait.cluster.confinement.committing import Committer
from plait.cluster.etcd import roles
from plait.features.forward import callback, relay
from plait.features.logs import agent, reading
from plait.features.logs.query import LogQuery
from plait.features.logs.reading import Reading
from plait.features.logs.records import LogRequest, request_key
from plait.features.logs.target import select, sending_host
from plait.intent.cluster.containers import Scope
from plait.intent.errors import IntentError, NotGranted
from plait.model.codec import encode
from plait.model.engines.container_records import SENDS_LOGS
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Delete, Put, StoreDenied
from plait.store.memory import MemoryStore

API = {"application": "shop", "service": "api"}
PATIENCE_S = 60


@pytest.fixture
async def h1():
    async with log_host(MemoryStore(), "h1") as host:
        yield host


@pytest.fixture
async def start(h1):
    """Return the events of a request, after the first."""
    async with AsyncExitStack() as stack:

        async def start(*names, caller="ana", **options):
            selection = await select(h1.store, names, Scope("shop", is_admin=False))
            events = Reading(h1.store, LogQuery(names, **options), selection, caller).events()
            await anext(await stack.enter_async_context(aclosing(events)))
            return events

        yield start


async def lines(events, count=None):
    """Return texts and failures: `count` of them, or else all up to the end."""
    found = []
    async with asyncio.timeout(PATIENCE_S):
        while len(found) != count and (event := await anext(events))["type"] != "end":
            found += (event.get("text") or event["detail"]).splitlines()
    return found


async def until(condition):
    async with asyncio.timeout(PATIENCE_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.002)


async def test_a_host_without_the_option_is_named_once_and_the_others_send(h1, start):
    async with log_host(h1.store, "h2", remote_logs=False) as h2:
        for host, name in (h1, "a"), (h2, "b"), (h2, "c"):
            (await host.add(name, **API)).say(f"of {name}\n".encode())
        assert sorted(await lines(await start("api"))) == [
            "host 'h2' does not send its containers' logs: "
            "set remote_logs = true in /etc/plait/plait.toml there and restart its agent, "
            "or use 'docker logs' there",
            "of a",
        ]


async def test_no_record_of_the_store_turns_a_host_s_option_on(h1, start, monkeypatch):
    monkeypatch.setattr(callback, "CALLBACK_TIMEOUT_S", 0.1)
    async with log_host(h1.store, "h2", remote_logs=False) as h2:
        for name in ("db-1", "db-2"):
            (await h2.add(name, service="db")).say(b"secret\n")
        live = LiveHost(name="h2", vtep="127.0.0.1", abilities=(SENDS_LOGS,))
        await h1.store.commit([], [Put(keys.host("h2"), encode(live))])
        (failure,) = await lines(await start("db"))
        assert "the agent on host 'h2' did not connect" in failure


@pytest.mark.parametrize(
    ("vtep", "step"), [("127.0.0.1", "restart that agent"), ("127.0.0.2", "in the mesh")]
)
async def test_only_a_caller_outside_of_the_mesh_is_sent_to_it(h1, start, monkeypatch, vtep, step):
    monkeypatch.setattr(callback, "CALLBACK_TIMEOUT_S", 0.1)
    async with log_host(h1.store, "h2", remote_logs=False) as h2:
        await h2.add("db")
        silent = LiveHost(name="h2", vtep="127.0.0.3", abilities=(SENDS_LOGS,), encryption="wireguard")
        lives = LiveHost(name="h1", vtep=vtep), silent
        await h1.store.commit([], [Put(keys.host(live.name), encode(live)) for live in lives])
        monkeypatch.setattr(callback, "source_towards", lambda _: "127.0.0.1")
        (failure,) = await lines(await start("db"))
        assert step in failure


async def test_a_failing_check_follows_its_log_or_precedes_a_followed_one(h1, start):
    (await h1.add("db", state="running")).say(b"line\n").check("\x01" * 100_000)
    for follows, expected in (False, ["text", "check"]), (True, ["check", "text"]):
        events = await start("db", follows=follows)
        assert [(await anext(events))["type"] for _ in expected] == expected


@pytest.mark.parametrize("follows", [False, True])
async def test_a_failing_check_comes_once_if_docker_refuses_the_log(h1, start, monkeypatch, follows):
    monkeypatch.setattr(reading, "FIRST_RETRY_S", 0.001)
    (api := await h1.add("a", state="running", **API)).check("disk is full")
    api.status, requests, commit = 501, [], h1.store.commit

    def count(*call):
        requests.extend(put for put in call[1] if isinstance(put, Put))
        if len(requests) == 4:
            api.status = 409
        return commit(*call)

    monkeypatch.setattr(h1.store, "commit", count)
    events = await start("api", follows=follows)
    check, failure, last = [await anext(events) for _ in range(3)]
    assert (check["output"], "logging driver" in failure["detail"]) == ("disk is full", True)
    assert "it was removed" in last["detail"] if follows else last["type"] == "end"


@pytest.mark.parametrize(("state", "failing_streak"), [("running", 0), ("exited", 3)])
async def test_a_check_that_passes_again_or_has_stopped_is_left_out(h1, start, state, failing_streak):
    (await h1.add("db", state=state)).check("old", failing_streak=failing_streak)
    assert await lines(await start("db")) == []


async def test_a_recreated_container_has_its_final_name_before_compose_renames_it(h1, start):
    (await h1.add("08a2ded57776_shop-api-1", **API)).say(b"line\n")
    assert (await anext(await start("api")))["container"] == "shop-api-1"


async def test_the_store_gets_one_request_and_nothing_of_the_log(h1, start, monkeypatch):
    (await h1.add("db")).say(b"secret\n").say(b"password\n", stream=ERR)
    written, commit = [], h1.store.commit
    monkeypatch.setattr(h1.store, "commit", lambda *call: written.extend(call[1]) or commit(*call))
    assert await lines(await start("db")) == ["secret", "password"]
    (request,) = written
    assert request.key.startswith(request_key.prefix("h1"))
    assert not (await h1.store.snapshot(request_key.prefix())).items


async def test_a_host_that_may_not_write_requests_gets_a_remedy(h1, start, monkeypatch):
    async def deny(*_):
        raise StoreDenied("etcd at 192.0.2.1 denies it")

    (await h1.add("db")).say(b"secret\n")
    monkeypatch.setattr(h1.store, "commit", deny)
    (failure,) = await lines(await start("db"))
    assert "it is confined: use 'docker logs'" in failure


@pytest.mark.parametrize(
    ("status", "says"),
    [(501, "logging driver does not support"), (409, "it was removed"), (500, "Docker has refused (no way)")],
)
async def test_a_log_that_docker_refuses_is_named_and_the_others_come(h1, start, status, says):
    (await h1.add("a", **API)).status = status
    (await h1.add("b", **API)).say(b"works\n")
    failure, text = sorted(await lines(await start("api")))
    assert (text, "container 'a' on host 'h1'" in failure, says in failure) == ("works", True, True)


async def test_a_stopped_agent_and_podman_are_named(h1, start):
    await h1.add("pod", engine="podman")
    await h1.add("db")
    await h1.store.commit([], [Delete(keys.health("h1"))])
    stopped, podman = sorted(await lines(await start("pod", "db")))
    assert ("on host 'h1' is not running" in stopped, "podman logs" in podman) == (True, True)


async def test_following_a_container_ends_when_it_stops(h1, start):
    db = (await h1.add("db", state="running")).say(b"old\n", b"last\n")
    events = await start("db", follows=True, tail=1)
    assert await lines(events, 1) == ["last"]
    await h1.change(db.say(b"new\n"), state="exited")
    assert await lines(events) == ["new"]


@pytest.mark.ci
@pytest.mark.parametrize("tail", [0, 1])
async def test_following_a_service_has_each_line_of_restarts_and_new_containers_once(h1, start, tail):
    first = (await h1.add("a", state="running", **API)).say(b"old\n", b"last\n")
    events = await start("api", follows=True, tail=tail)
    reading_ = asyncio.create_task(lines(events, 2 * tail + 4))
    await until(lambda: h1.open_logs)
    first.is_running = False
    await until(lambda: not h1.open_logs)
    await h1.change(first.say(b"run 2\n", b"run 3\n"), restarts=2)
    (await h1.add("adopted", **API)).say(b"history\n", b"last\n")
    (await h1.add("foreign", **API, project="")).say(b"only for admins\n")
    (await h1.add("new", **API, created_at=int(time.time()))).say(b"new 1\n", b"new 2\n")
    assert sorted(await reading_) == [*["last"] * 2 * tail, "new 1", "new 2", "run 2", "run 3"]
    first.say(b"fence\n")
    assert await lines(events, 1) == ["fence"]
    await events.aclose()
    await until(lambda: not h1.open_logs)


async def test_following_a_service_reports_a_lasting_failure_once_and_continues_after_it(
    h1, start, monkeypatch
):
    monkeypatch.setattr(reading, "FIRST_RETRY_S", 0.001)
    (api := (await h1.add("a", **API)).say(b"works\n")).status = 500
    events, revision = await start("api", follows=True), (await h1.store.snapshot(keys.HOSTS)).revision
    assert "Docker has refused" in (failure := await anext(events))["detail"]
    while (await h1.store.snapshot(keys.HOSTS)).revision < revision + 6:  # noqa: ASYNC110
        await asyncio.sleep(0.005)
    api.status = 200
    assert await anext(events) == {**failure, "type": "recovery"}
    assert await lines(events, 1) == ["works"]


async def test_a_failure_of_two_logs_ends_with_the_last_of_them(h1, start):
    async with log_host(h1.store, "h2", remote_logs=False) as h2:
        fence, *both = [await host.add(name, **API) for host, name in ((h1, "a"), (h2, "b"), (h2, "c"))]
        events = await start("api", follows=True)
        failure = await anext(events)
        for gone in both:
            await h1.change(fence.say(b"fence\n"), restarts=fence.record.restarts + 1)
            assert await lines(events, 1) == ["fence"]
            await h1.store.commit([], [Delete(keys.container("h2", gone.record.id))])
        assert await anext(events) == {**failure, "type": "recovery"}


async def test_following_a_name_with_its_restarts_also_follows_a_new_container_of_that_name(h1, start):
    db = (await h1.add("db")).say(b"run 1\n")
    events = await start("db", follows=True, follows_restarts=True)
    assert await lines(events, 1) == ["run 1"]
    await h1.change(db.say(b"run 2\n"), restarts=1)
    assert await lines(events, 1) == ["run 2"]
    (await h1.add("other")).say(b"not wanted\n")
    await h1.change((await h1.add("successor")).say(b"new\n"), name="db")
    assert await lines(events, 1) == ["new"]


async def test_the_agent_bounds_its_readers_and_frees_their_places(h1, start, monkeypatch):
    monkeypatch.setattr(agent, "MAX_LOGS_OF_CALLER", 2)
    monkeypatch.setattr(agent, "MAX_LOGS", 3)
    (await h1.add("db", state="running")).say(b"works\n")
    readers = [await start("db", follows=True, caller=name) for name in ("ana", "ana", "ana", "bo", "cy")]
    assert [(await lines(events, 1))[0].rpartition("incomplete: ")[2] for events in readers] == [
        *("works", "works", "'ana' reads 2 logs of this host: close some"),
        *("works", "the host sends 3 logs already: try again later"),
    ]
    await readers[0].aclose()
    await until(lambda: h1.open_logs == 2)
    assert await lines(await start("db")) == ["works"]


@pytest.mark.ci
async def test_more_containers_than_places_are_all_read(h1, start):
    for number in range(agent.MAX_LOGS_OF_CALLER + 3):
        (await h1.add(f"api-{number}", **API)).say(b"works\n")
    assert await lines(await start("api")) == ["works"] * (agent.MAX_LOGS_OF_CALLER + 3)


async def test_the_agent_drops_a_caller_that_sends_no_heartbeats(h1, monkeypatch):
    db = await h1.add("db", state="running")
    request = partial(LogRequest, caller="ana", container=db.record.id, follows=True)
    channel, _ = await callback.call(h1.store, await sending_host(h1.store, "h1"), request_key, request)
    with closing(channel):
        assert h1.open_logs == 1
        monkeypatch.setattr(relay, "SILENCE_S", 0.01)
        await channel.send(relay.HEARTBEAT)
        await until(lambda: not h1.open_logs)


@pytest.mark.ci
@pytest.mark.parametrize("end", [b"", b"\n"], ids=["an endless line", "lines"])
async def test_an_endless_log_waits_in_docker_while_its_reader_stalls(h1, start, monkeypatch, end):
    monkeypatch.setattr(agent, "PAUSE_S", 0)
    (await h1.add("loud")).flood = itertools.repeat(frame(OUT, b"x" * 16383 + end), 1 << 12)
    (await h1.add("quiet")).say(b"works\n")
    events, taken_bytes = await start("loud"), 0
    tracemalloc.start()
    try:
        while taken_bytes < 12_000_000:
            taken_bytes += len((await anext(events))["text"])
        before = None
        while before != h1.sent_bytes:
            before = h1.sent_bytes
            await asyncio.sleep(0.1)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 3_000_000, "the memory of the agent and the caller together"
    assert h1.open_logs == 1, "Docker still has the rest"
    assert await lines(await start("quiet")) == ["works"]


async def test_all_readers_together_get_one_portion_for_each_pause(h1, start, monkeypatch):
    monkeypatch.setattr(agent, "PAUSE_S", 1234)
    sleep, pauses = asyncio.sleep, []

    async def counted(delay_s):
        pauses.extend([delay_s] * (delay_s == agent.PAUSE_S))
        await sleep(delay_s)

    monkeypatch.setattr(asyncio, "sleep", counted)
    for name in "abc":
        (await h1.add(name, **API)).say(b"works\n")
    assert await lines(await start("api"), 3) == ["works"] * 3
    assert len(pauses) == 1


async def test_a_confined_host_can_write_no_request_itself_or_through_a_manager():
    key = request_key("h1", "1")
    assert roles.of(CONFINED) == {"host:h2"}
    assert not any(each.is_writable and each.first <= key < each.end for each in roles.own(CONFINED))
    request = LogRequest(caller="h2", container="a" * 64, callback_address="::1", callback_port=1, digest="")
    with pytest.raises(NotGranted):
        await Committer().commit(await store_with(), "h2", [], {key: encode(request)})


async def test_an_unknown_name_is_one_failure_beside_the_other_logs(h1, start):
    (await h1.add("a", **API)).say(b"hello\n")
    failure, line = await lines(await start("api", "nope"))
    assert (failure.startswith("there is no container or service 'nope'"), line) == (True, "hello")


async def test_until_leaves_out_later_lines(h1, start):
    container = await h1.add("a", **API)
    container.messages += [(moment_ns, 1, b"%d\n" % moment_ns) for moment_ns in (10, 30)]
    assert await lines(await start("api", until_ns=20)) == ["10"]
    with pytest.raises(IntentError, match="exclude each other"):
        await start("api", until_ns=20, follows=True)
