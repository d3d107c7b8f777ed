"""Two watchers on one store, in virtual time."""

import asyncio
from collections.abc import Callable

import pytest
from msgspec.structs import replace
from tests.histories.test_stores import rush
from tests.support.receiver import news
from tests.support.stores import FaultyStore

from plait.agent.faults import Faults
from plait.agent.replica.records import ReplicaRecords
from plait.features.alerts.model import Incident, JournalRecord, Receivers, Stage
from plait.features.alerts.records import JOURNAL, outages_key
from plait.features.alerts.watcher import Watcher, WatchingHost
from plait.features.alerts.webhook import Request, Undelivered
from plait.model.cluster.copy_age import CopyAge
from plait.model.codec import decode, encode
from plait.model.entities import Health, Host, LiveHost
from plait.model.health import fault_kinds
from plait.model.health.accepted_problems import MAINTENANCE, Acceptance, AcceptedProblems
from plait.store import keys
from plait.store.api import Delete, Put, StoreDenied, StoreError, StoreUntrusted
from plait.store.identity import HeldHost
from plait.store.memory import MemoryStore

pytestmark = pytest.mark.ci

T0 = 4e9
URLS = Receivers(url="messages", heartbeat_url="heartbeats")
START, END = {"+docker-silent h2"}, {"-docker-silent h2"}


@pytest.fixture(autouse=True)
def _no_rest_for_real_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("plait.features.alerts.watcher.REST_PER_CPU_S", 0)


def now() -> float:
    return T0 + asyncio.get_running_loop().time()


class Connection(FaultyStore):
    async def close(self) -> None:
        """The data outlasts it."""


class Cluster:
    def __init__(self, receivers: Receivers) -> None:
        self.receivers, self.data = receivers, MemoryStore()
        self.store = FaultyStore(self.data)
        self.disks = {name: ReplicaRecords(name, None) for name in ("h1", "h2")}
        self.faults = {name: Faults(name) for name in self.disks}
        self.running: dict[str, asyncio.Task[None]] = {}
        self.messages: list[set[str]] = []
        self.attempts = self.heartbeats = 0
        self.is_refused = False
        self.failure: Undelivered | None = None

    async def start(self, name: str) -> None:
        await self.put(keys.inventory(name), Host(name=name))
        await self.put(keys.host(name), LiveHost(name=name, vtep=f"192.0.2.{name[1]}"))
        await self.put(keys.health(name), Health(host=name))
        host = WatchingHost(
            name=name,
            store=self.store,
            disk=self.disks[name],
            faults=self.faults[name],
            changed=asyncio.Event(),
            is_cluster=True,
            may_judge=lambda host: True,
            reports_outages=lambda: name == min(self.running),
            silent_hosts=lambda: self.disks.keys() - self.running.keys(),
            managers=lambda: ["h1"],
            refused_store=lambda: Connection(self.data) if self.is_refused else None,
            now=now,
            send=self._receive,
        )
        self.running[name] = asyncio.create_task(Watcher(host, self.receivers).run())
        await asyncio.sleep(1)

    async def stop(self, name: str) -> None:
        assert self.running.pop(name).cancel()
        await self.data.commit([], [Delete(keys.host(name)), Delete(keys.health(name))])

    async def put(self, key: str, record) -> None:
        await self.data.commit([], [Put(key, encode(record))])

    async def fail(self) -> None:
        problem = fault_kinds.DOCKER_SILENT(error="refused").of("host", "h2")
        await self.put(keys.health("h2"), Health(host="h2", problems=(problem,)))

    async def announce(self, scope: str, lasts_s: float) -> None:
        maintenance = Acceptance(code=MAINTENANCE, object=scope, since=now(), until=now() + lasts_s)
        await self.put(keys.ACCEPTED_PROBLEMS, AcceptedProblems(acceptances=(maintenance,)))
        await asyncio.sleep(0.1)

    async def repair(self) -> None:
        await self.put(keys.health("h2"), Health(host="h2"))

    async def within(self, time_s: float = 90) -> list[set[str]]:
        await asyncio.sleep(time_s)
        messages, self.messages = self.messages, []
        return messages

    async def history(self, key: str = JOURNAL) -> list[tuple[str, bool]]:
        record = decode(JournalRecord, (await self.data.get([key])).items[key].value)
        return [(incident.problem.code, incident.ended is not None) for incident in record.incidents]

    async def _receive(self, url: str, request: Request) -> None:
        if url == URLS.heartbeat_url:
            self.heartbeats += 1
            return
        self.attempts += 1
        if failure := self.failure:
            await asyncio.sleep(15)
            raise failure
        self.last = request.body.decode()
        self.messages.append(news(request.body))


def scenario(receivers: Receivers = URLS) -> Callable:
    def as_test(steps: Callable) -> Callable[[], None]:
        async def run() -> None:
            cluster = Cluster(receivers)
            for name in cluster.disks:
                await cluster.start(name)
            await steps(cluster)
            assert not any(task.done() for task in cluster.running.values())

        return lambda: rush(run())

    return as_test


@scenario()
async def test_a_survivor_reports_the_judge_and_repeats_none_of_its_messages(cluster: Cluster) -> None:
    await cluster.fail()
    assert await cluster.within() == [START]
    await cluster.stop("h1")
    assert await cluster.within() == [{"+host-dead h1"}]
    await cluster.start("h1")
    await cluster.repair()
    assert await cluster.within() == [{"-host-dead h1", *END}]


@scenario()
async def test_a_restart_of_each_agent_sends_nothing(cluster: Cluster) -> None:
    for name in cluster.disks:
        await cluster.stop(name)
        assert await cluster.within(30) == []
        await cluster.start(name)
    assert await cluster.within() == []


@scenario()
async def test_an_outage_has_one_start_and_one_end_although_its_reporter_restarts(cluster: Cluster) -> None:
    cluster.store.lose()
    assert await cluster.within() == [{"+store-unreachable store"}]
    await cluster.stop("h1")
    await cluster.start("h1")
    assert await cluster.within() == []
    assert cluster.heartbeats >= 3
    cluster.store.find()
    assert await cluster.within() == [{"-store-unreachable store"}]
    assert await cluster.history(outages_key("h1")) == [("store-unreachable", True)]


@scenario()
async def test_a_store_with_an_invalid_certificate_is_not_called_lost(cluster: Cluster) -> None:
    async def refuse(*keys):
        raise StoreUntrusted("its certificate or the CA is not valid yet", "check both clocks")

    cluster.store.get = cluster.store.snapshot = cluster.store.snapshots = refuse
    await cluster.stop("h2")
    assert await cluster.within(200) == [{"+store-unreachable store"}]
    assert "check both clocks" in cluster.last
    assert "recover" not in cluster.last


@scenario()
async def test_a_removed_host_sends_no_heartbeat(cluster: Cluster) -> None:
    async def deny(keys):
        raise StoreDenied("permission denied")

    cluster.store.get, cluster.heartbeats = deny, 0
    assert await cluster.within(200) == [{"+store-unreachable store"}]
    assert cluster.heartbeats == 0


@scenario()
async def test_a_full_store_stops_no_message_and_repeats_none(cluster: Cluster) -> None:
    async def refuse(compares, writes):
        raise StoreError("database space exceeded")

    cluster.store.commit = refuse
    await cluster.stop("h1")
    assert await cluster.within(200) == [{"+host-dead h1"}]


@scenario()
async def test_a_failing_receiver_is_a_fault_delays_nothing_and_learns_of_an_ended_problem(
    cluster: Cluster,
) -> None:
    cluster.failure = Undelivered("HTTP status 429", retry_after_s=200)
    await cluster.fail()
    assert await cluster.within() == []
    await cluster.repair()
    assert await cluster.within(150) == []
    assert [problem.code for problem in cluster.faults["h1"].reported] == ["notification-failed"]
    assert (cluster.attempts, cluster.heartbeats) == (1, 5)
    assert await cluster.history() == [("docker-silent", True)]
    cluster.failure = None
    assert await cluster.within() == [END]
    assert not cluster.faults["h1"].reported


@scenario()
async def test_the_undelivered_start_of_a_lasting_problem_is_sent_later(cluster: Cluster) -> None:
    cluster.failure = Undelivered("HTTP status 429", retry_after_s=200)
    await cluster.fail()
    assert await cluster.within(200) == []
    assert cluster.attempts == 1
    cluster.failure = None
    assert await cluster.within(200) == [START]


@scenario()
async def test_an_accepted_problem_is_sent_only_when_its_acceptance_expires(cluster: Cluster) -> None:
    acceptance = Acceptance(code="docker-silent", object="h2", until=now() + 200)
    await cluster.put(keys.ACCEPTED_PROBLEMS, AcceptedProblems(acceptances=(acceptance,)))
    await cluster.fail()
    assert await cluster.within(195) == []
    assert await cluster.within(40) == [START]


@scenario()
async def test_a_verdict_that_can_not_be_read_is_a_problem(cluster: Cluster) -> None:
    await cluster.data.commit([], [Put(keys.inventory("h2"), b"{")])
    assert await cluster.within() == [{"+status-unreadable cluster"}]


@scenario(Receivers())
async def test_without_a_url_the_history_is_kept_and_no_timer_runs_at_rest(cluster: Cluster) -> None:
    await cluster.fail()
    await cluster.within(150)
    assert all(timer.cancelled() for timer in asyncio.get_running_loop()._scheduled)
    await cluster.repair()
    await cluster.within(10)
    assert await cluster.history() == [("docker-silent", True)]
    assert (cluster.attempts, cluster.heartbeats) == (0, 0)


@scenario()
async def test_a_planned_problem_that_outlasts_maintenance_is_sent_at_its_end(cluster: Cluster) -> None:
    await cluster.announce("host:h2", 200)
    problem = replace(fault_kinds.DOCKER_SILENT(error="refused").of("host", "h2"), is_planned=True)
    await cluster.put(keys.health("h2"), Health(host="h2", problems=(problem,)))
    assert await cluster.within(220) == []
    assert await cluster.within(45) == [START]


@scenario()
async def test_the_maintenance_of_the_manager_covers_the_store_but_no_failure(cluster: Cluster) -> None:
    await cluster.announce("host:h1", 3600)
    cluster.store.lose()
    await cluster.stop("h1")
    await cluster.stop("h2")
    await cluster.start("h2")
    assert await cluster.within(200) == []
    failed = fault_kinds.SERVICE_FAILED(
        service="db", host="h2", container="c", reason="exit code 1", options=""
    )
    cluster.faults["h2"].replace("shop", [failed.of("application", "shop", "default", seen_by="h2")])
    start = {"+application-service-failed shop:db@h2"}
    assert await cluster.within() == [start]
    await cluster.put(keys.health("h2"), cluster.faults["h2"].health())
    cluster.store.find()
    assert await cluster.within(200) == [start], "the judge repeats it, and nobody sends an end"


@scenario()
async def test_a_crash_loop_is_sent_once_although_its_last_end_changes(cluster: Cluster) -> None:
    async def crash(reason: str) -> None:
        loop = fault_kinds.SERVICE_RESTARTS(service="db", host="h2", container="c", reason=reason, options="")
        cluster.faults["h2"].replace("shop", [loop.of("application", "shop", "default", seen_by="h2")])
        await cluster.put(keys.health("h2"), cluster.faults["h2"].health())

    await crash("exit code 1")
    assert await cluster.within() == [{"+application-service-restarts shop:db@h2"}]
    assert "(exit code 1)" in cluster.last
    assert "set remote_logs = true" in cluster.last
    await crash("exit code 2")
    assert await cluster.within(200) == []
    await cluster.announce("host:h1", 3600)
    cluster.store.lose()
    await cluster.stop("h1")
    assert await cluster.within(200) == [], "h2 sends only new failures while the store is in maintenance"


@scenario()
async def test_the_maintenance_of_a_member_does_not_cover_the_store(cluster: Cluster) -> None:
    await cluster.announce("host:h2", 3600)
    await cluster.stop("h1")
    cluster.store.lose()
    assert await cluster.within() == [{"+store-unreachable store"}]


@scenario()
async def test_a_manager_from_a_snapshot_sends_the_line_of_the_status(cluster: Cluster) -> None:
    await cluster.put(keys.held("h1"), HeldHost(host="h1", reason="it was restored"))
    await cluster.put(
        keys.held("h2"), HeldHost(host="h2", reason="it was restored", copy=CopyAge(is_ahead=True))
    )
    cluster.is_refused = True
    cluster.store.lose()
    assert await cluster.within() == [{"+store-not-accepted h1"}]
    assert "run 'plait cluster recover' on h2" in cluster.last


@scenario()
async def test_dockers_text_from_an_earlier_version_is_neither_sent_nor_kept(cluster: Cluster) -> None:
    def failed(service: str):
        reason = "it can't start: pass=Sesame"
        fault = fault_kinds.SERVICE_FAILED(
            service=service, host="h2", container="c", reason=reason, options=""
        )
        return fault.of("application", "shop", "default", seen_by="h2")

    await cluster.stop("h1")
    sent = Incident(problem=failed("web"), started=T0, due=Stage.START, sent=Stage.START)
    await cluster.put(JOURNAL, JournalRecord(host="h1", incidents=(sent,)))
    await cluster.put(keys.health("h2"), Health(host="h2", problems=(failed("db"),)))
    (message,) = await cluster.within()
    assert {"+application-service-failed shop:db@h2", "-application-service-failed shop:web@h2"} <= message
    assert "Sesame" not in cluster.last + str((await cluster.data.get([JOURNAL])).items)


@scenario()
async def test_news_is_sent_once_although_the_judge_changes(cluster: Cluster) -> None:
    notice = replace(fault_kinds.STALE_NAT(error="").of("host", "h2"), is_notice=True)
    news = replace(notice, code="news", is_news=True)
    await cluster.put(keys.health("h2"), Health(host="h2", notices=(notice, news)))
    assert await cluster.within() == [{"+news h2"}]
    await cluster.stop("h1")
    assert await cluster.within() == [{"+host-dead h1"}]
    await cluster.repair()
    assert await cluster.within(200) == []


@scenario()
async def test_the_judge_reads_no_prefix_again_for_a_change(cluster: Cluster) -> None:
    await cluster.within()
    before = cluster.store.count("snapshot")
    await cluster.fail()
    assert await cluster.within() == [START]
    await cluster.repair()
    assert await cluster.within(200) == [END]
    assert cluster.store.count("snapshot") == before
