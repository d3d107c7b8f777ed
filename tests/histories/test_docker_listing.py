"""The records behind `plait ps` follow each host's Docker, at few commits, in virtual time."""

import asyncio
import random
import time
from collections import Counter
from datetime import UTC, datetime

import pytest
from tests.histories.test_containers import in_cluster
from tests.histories.test_docker import VERSIONS, docker_host
from tests.histories.test_stores import rush
from tests.support.tiers import sized

from plait.agent.report import containers as reporting
from plait.diagnose.containers import container_problems
from plait.docker.containers.failures import STABLE_S
from plait.docker.containers.task_loops import TASK_NAME
from plait.frontends.attachment_spec import AttachmentSpec
from plait.frontends.engines.containers import Container, ContainerEndpoint, Member
from plait.frontends.engines.labels import SWARM_SERVICE, ContainerSettings
from plait.intent import PortSpec
from plait.intent.cluster.containers import read_containers
from plait.model.codec import encode
from plait.model.engines.container_records import ContainerRecord
from plait.model.entities import SAFE_DEFAULTS, Health, LiveHost
from plait.store import keys
from plait.store.api import Delete, Put, StoreDenied
from plait.store.reads import read_below

BRIDGE = ("bridge",)
WITHIN_S = 5


def of_compose(service, oneoff="False"):
    labels = {"project": "shop", "service": service, "oneoff": oneoff, "config-hash": "1"}
    return {f"com.docker.compose.{name}": value for name, value in labels.items()}


def change(docker, container, action, **fields):
    """Do something that needs no call of the plugin."""
    vars(container).update(fields)
    docker.emit("container", action, container.id, name=container.name)


async def start(docker, container):
    if container.networks == BRIDGE:
        change(docker, container, "start", state="running", started_at=datetime.now(UTC).isoformat())
    else:
        await docker.start(container)


async def listed(host):
    return {record.name: record for record in (await read_containers(host.intent.store)).records}


async def revision(host):
    return (await host.intent.store.get([])).revision


def on_host(scenario):
    async def run():
        async with docker_host(random.Random(0)) as host:
            await asyncio.sleep(10)
            await scenario(host, host.docker)

    def test():
        rush(run())

    return test


async def step(host, chance, number):
    docker = host.docker
    some = chance.choice([*docker.containers.values()] or [None])
    runs, on_bridge = some and some.state == "running", some and some.networks == BRIDGE
    commands = ("start", "stop", "remove", "rename", "pause", "crash", "health", "agent", "store", "dockerd")
    match chance.choice(("create", "run", "run", "run", *commands)):
        case "create" | "run" as command:
            labels = chance.choice(({}, of_compose(f"s{number % 3}"), of_compose("job", oneoff="True")))
            new = docker.create(f"c{number}", labels, chance.choice((BRIDGE, ("back",))))
            if command == "run":
                await start(docker, new)
        case "start" if some and some.state in ("created", "exited"):
            await start(docker, some)
        case "stop" | "remove" as command if some and some.state != "paused":
            some.exit_code = chance.choice((0, 1, 137)) if runs else some.exit_code
            await docker.stop(some, remove=command == "remove")
        case "rename" if some:
            change(docker, some, "rename", name=f"renamed{number}")
        case "pause" if on_bridge and some.state in ("running", "paused"):
            change(docker, some, "pause" if runs else "unpause", state="paused" if runs else "running")
        case "crash" if runs:
            await docker.stop(some)
            some.restarts += 1
            await start(docker, some)
        case "health" if runs:
            change(docker, some, "health_status: new", health=chance.choice(("healthy", "unhealthy")))
        case "agent":
            host.restart_agent()
        case "store":
            host.set_cut(True)
            await step(host, chance, number)
            await asyncio.sleep(chance.choice((0.1, 20)))
            host.set_cut(False)
        case "dockerd":
            await docker.restart_live()


def docker_ps(docker):
    def row(one):
        project, service = (
            "" if one.networks == BRIDGE else "default",
            one.labels.get("com.docker.compose.service", ""),
        )
        health = one.health if one.state == "running" else ""
        return one.id, project, service, one.state, health, one.exit_code, one.restarts, 0

    return {one.name: row(one) for one in docker.containers.values() if one.labels or one.networks != BRIDGE}


@pytest.mark.parametrize("seed", range(sized(300, quick=6)))
@pytest.mark.ci
def test_the_list_equals_dockers_within_five_seconds_and_rest_costs_nothing(seed):
    fields = "id", "project", "service", "state", "health", "exit_code", "restarts", "unseen_since"

    async def history():
        chance = random.Random(seed)
        async with docker_host(chance, VERSIONS[seed % len(VERSIONS)]) as host:
            for number in range(30):
                await step(host, chance, number)
                await asyncio.sleep(pause_s := chance.choice((0.01, 1, WITHIN_S)))
                if pause_s == WITHIN_S:
                    rows = {
                        name: tuple(getattr(one, f) for f in fields)
                        for name, one in (await listed(host)).items()
                    }
                    assert rows == docker_ps(host.docker)
            await asyncio.sleep(30)
            await host.check_quiet()

    rush(history())


def commits_of_starts(seed):
    """Return the commits of each of some starts, and of twenty together."""
    counts = []

    async def starts():
        async with docker_host(random.Random(seed)) as host:
            for turn, count in enumerate((1, 1, 1, 20)):
                await asyncio.sleep(10)
                before = await revision(host)
                for number in range(count):
                    new = host.docker.create(f"c{turn}-{number}", of_compose("web"), ("back",))
                    host.docker.spawn(host.docker.start(new))
                await asyncio.sleep(30)
                counts.append((await revision(host) - before, len(await listed(host))))

    rush(starts())
    return counts


@pytest.mark.ci
def test_a_start_in_a_network_of_plaits_gains_no_commit(monkeypatch):
    commits, rows = zip(*commits_of_starts(0), strict=True)
    assert rows == (1, 2, 3, 23)
    monkeypatch.setattr(reporting.ContainerRecords, "put", lambda *_: None)
    assert commits_of_starts(0) == [(count, 0) for count in commits]


@on_host
async def test_crash_loops_write_at_a_bounded_rate(host, docker):
    looping = [docker.create(f"c{number}", of_compose("web"), BRIDGE) for number in range(2)]
    before = await revision(host)
    for restarts in range(1, 101):
        for container in looping:
            change(docker, container, "start", state="running", restarts=restarts)
        await asyncio.sleep(0.2)
    await asyncio.sleep(WITHIN_S)
    assert await revision(host) - before <= 20 / reporting.WAIT_S + 1
    assert {record.restarts for record in (await listed(host)).values()} == {100}


@pytest.mark.parametrize("labels", [{}, of_compose("web")])
def test_a_crash_loop_with_changing_exit_codes_writes_at_a_bounded_rate(labels):
    @on_host
    async def loop(host, docker):
        await start(docker, web := docker.create("web", labels, ("back",)))
        await asyncio.sleep(WITHIN_S)
        before, clock = await revision(host), asyncio.get_running_loop().time
        offset = time.time() - clock()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "time", lambda: clock() + offset)
            for restarts in range(1, 121):
                now = datetime.fromtimestamp(time.time(), UTC).isoformat()
                docker.emit("container", "die", web.id, exitCode=str(restarts))
                change(docker, web, "start", restarts=restarts, started_at=now, finished_at=now)
                await asyncio.sleep(0.5)
            await asyncio.sleep(WITHIN_S)
            assert await revision(host) - before <= 60 / reporting.WAIT_S + 2
            record = (await listed(host))["web"]
            assert (record.is_failing, record.last_end.exit_code) == (True, 120)
            await asyncio.sleep(STABLE_S)
            assert not (await listed(host))["web"].is_failing

    loop()


@on_host
async def test_crashing_tasks_of_a_swarm_are_one_problem_until_they_stop_crashing(host, docker):
    async def problems():
        return [problem.text for problem in container_problems(await read_containers(host.intent.store))]

    live = LiveHost(name="h1", vtep="192.0.2.1", abilities=(SAFE_DEFAULTS,))
    await host.intent.store.commit([], [Put(keys.health("h1"), encode(Health(host="h1")))])
    await host.intent.store.commit([], [Put(keys.host("h1"), encode(live))])
    clock, history = asyncio.get_running_loop().time, []
    offset = time.time() - clock()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", lambda: clock() + offset)
        for number in range(5):
            labels = {SWARM_SERVICE: "web", TASK_NAME: (name := f"web.1.task{number}")}
            await start(docker, task := docker.create(name, labels, ("back",)))
            task.finished_at = datetime.fromtimestamp(time.time(), UTC).isoformat()
            await docker.stop(task, exitCode="9", **labels)
            await asyncio.sleep(WITHIN_S)
            history.append(await problems())
        assert list(map(len, history)) == [0, 0, 1, 1, 1]
        assert history[-1][0].startswith("its tasks keep crashing on h1 (exit code 9, at ")
        assert "'plait logs web.1.task4@h1" in history[-1][0]
        await asyncio.sleep(STABLE_S)
        assert await problems() == []


@on_host
async def test_a_restarted_agent_writes_only_what_has_changed_meanwhile(host, docker):
    paused, gone = (docker.create(name, of_compose(name), BRIDGE) for name in ("paused", "gone"))
    change(docker, paused, "pause", state="paused")
    await asyncio.sleep(WITHIN_S)
    before = await listed(host)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", lambda: before["paused"].paused_at + 3600)
        host.restart_agent()
        del docker.containers[gone.id]
        await asyncio.sleep(WITHIN_S)
    assert await listed(host) == {"paused": before["paused"]}
    written = [key for call, key in host.agent.link.asked if call == "commit" and "/container/" in key]
    assert written == [keys.container("h1", gone.id)]


@on_host
async def test_records_say_since_when_docker_is_silent_and_then_end(host, docker):
    await start(docker, docker.create("web", of_compose("web"), BRIDGE))
    await asyncio.sleep(WITHIN_S)
    clock, began = asyncio.get_running_loop().time, int(time.time())
    offset = began - clock() + 0.5
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", lambda: clock() + offset)
        patch.setattr(reporting, "UNSEEN_S", 60)

        async def refuse(method, target):
            raise ConnectionRefusedError("no Docker")
            yield

        await docker.restart_live()
        patch.setattr(docker, "ask", refuse)
        for _ in range(2):
            host.restart_agent()
            await asyncio.sleep(20)
            assert (await listed(host))["web"].unseen_since == began
        await asyncio.sleep(30)
        assert await listed(host) == {}


@on_host
async def test_records_that_the_store_has_lost_return_when_the_host_registers_again(host, docker):
    await start(docker, web := docker.create("web", {}, ("back",)))
    await asyncio.sleep(WITHIN_S)
    host.agent.own.containers.allow_writes(False)
    await host.intent.store.commit([], [Delete(keys.container("h1", web.id))])
    change(docker, web, "rename", name="new")
    await asyncio.sleep(WITHIN_S)
    assert await listed(host) == {}
    change(docker, web, "rename", name="web")
    host.agent.own.containers.allow_writes(True)
    await asyncio.sleep(WITHIN_S)
    assert (await listed(host)).keys() == {"web"}


@on_host
async def test_a_store_that_denies_the_records_still_takes_the_ports(host, docker):
    link, faults = host.agent.link, host.agent.engine.faults
    commit = link.commit

    async def as_earlier_manager(compares, writes):
        if any(write.key.startswith(keys.CONTAINER_RECORDS) for write in writes):
            raise StoreDenied("permission denied")
        return await commit(compares, writes)

    link.commit = as_earlier_manager
    await start(docker, docker.create("web", {}, ("back",)))
    await asyncio.sleep(1)
    assert [port.aliases for port in await host.intent.ports.list()] == [("web",)]
    assert [notice.code for notice in faults.health().notices] == ["containers-unlisted"]
    link.commit = commit
    await asyncio.sleep(20)
    assert ((await listed(host)).keys(), faults.health().notices) == ({"web"}, ())


@on_host
async def test_a_host_with_too_many_containers_lists_those_that_run_and_the_newest(host, docker):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reporting, "MAX_RECORDS", 2)
        server, *jobs = (docker.create(name, of_compose(name), BRIDGE) for name in ("server", "old", "new"))
        await start(docker, server)
        for year, job in enumerate(jobs, 2100):
            job.created = f"{year}-01-01T00:00:00Z"
        await asyncio.sleep(WITHIN_S)
        assert (await listed(host)).keys() == {"server", "new"}
        assert [notice.code for notice in host.agent.engine.faults.health().notices] == [
            "containers-too-many"
        ]
        await docker.stop(jobs[1], remove=True)
        await asyncio.sleep(WITHIN_S)
        assert ((await listed(host)).keys(), host.agent.engine.faults.health().notices) == (
            {"server", "old"},
            (),
        )


@on_host
async def test_the_largest_records_fit_into_commits(host, docker):
    long = "\x1b" * 1000
    for number in range(40):
        container = docker.create(f"c{number}{long}", of_compose(long), BRIDGE)
        container.mounts = [{"Source": f"/{at}{long}", "Destination": f"/{at}{long}"} for at in range(40)]
    await asyncio.sleep(WITHIN_S)
    assert len(await listed(host)) == 40


@on_host
async def test_a_record_has_a_hundred_mounts_and_a_notice_names_the_list_that_is_full(host, docker):
    containers = {count: docker.create(f"c{count}", of_compose(f"c{count}"), BRIDGE) for count in (100, 200)}
    for count, container in containers.items():
        container.mounts = [{"Source": f"/srv/{at}", "Destination": f"/mnt/{at}"} for at in range(count)]
    await asyncio.sleep(WITHIN_S)
    assert len((await listed(host))["c100"].volumes) == 200
    (notice,) = host.agent.engine.faults.health().notices
    assert "'c200' lacks its entries after the first 256 in the lists 'volumes'" in notice.text
    await docker.stop(containers[200], remove=True)
    await asyncio.sleep(WITHIN_S)
    assert not host.agent.engine.faults.health().notices


@on_host
async def test_only_a_short_digest_of_the_configuration_is_stored(host, docker):
    environments = ["A=1", "KEY=hunter2"], ["KEY=hunter2", "A=1"], ["A=1", "KEY=hunter3"]
    for number, environment in enumerate(environments):
        container = docker.create(f"c{number}", of_compose("web") | {"note": "hunter"}, BRIDGE)
        container.config, container.error = {"Env": environment, "Cmd": ["hunter"]}, "hunter is missing"
    await asyncio.sleep(WITHIN_S)
    digests = [record.configuration for _, record in sorted((await listed(host)).items())]
    assert digests[0] == digests[1] != digests[2]
    assert Counter(map(len, digests)) == {4: 3}
    assert not any(b"hunter" in item.value for item in (await host.intent.store.snapshot("")).items.values())


@on_host
async def test_a_guest_has_its_owners_project_and_a_stopped_container_follows_its_network(host, docker):
    await start(docker, owner := docker.create("owner", {}, ("back",)))
    docker.create_guest("guest", {}, owner)
    docker.create("early", {}, ("later",))
    await asyncio.sleep(WITHIN_S)
    assert {name: one.project for name, one in (await listed(host)).items()} == {
        "owner": "default",
        "guest": "default",
    }
    await docker.create_network("later", "10.3.0.0/24", {"plait.project": "shop"})
    await asyncio.sleep(WITHIN_S)
    assert (await listed(host))["early"].project == "shop"


@on_host
async def test_a_container_in_the_networks_of_two_projects_is_shared(host, docker):
    await docker.create_network("theirs", "10.3.0.0/24", {"plait.project": "shop"})
    await start(docker, proxy := docker.create("proxy", {}, ("back", "front")))
    docker.create_guest("guest", {}, proxy)
    await asyncio.sleep(WITHIN_S)
    assert [record.is_shared for record in (await listed(host)).values()] == [False, False]
    await docker.connect(proxy, "theirs")
    await asyncio.sleep(WITHIN_S)
    assert [record.is_shared for record in (await listed(host)).values()] == [True, True]


@in_cluster()
async def test_a_container_of_podman_is_listed_while_it_runs_also_after_the_agents_restart(intent, h1, h2):
    async def stored():
        await asyncio.sleep(WITHIN_S)
        records = await read_below(intent.store, ContainerRecord, keys.CONTAINER_RECORDS)
        return [(one.id, one.name, one.application, one.image, one.networks) for one in records]

    def boot():
        h1.tasks.append(asyncio.create_task(h1.own.containers.run()))

    boot()
    network, namespace = await intent.networks.get("web"), __file__
    wanted = AttachmentSpec(port=PortSpec(network="web", aliases=("db",)))
    settings = ContainerSettings(podman_id="4f3a", image="postgres", workload="shop/db")
    with (
        pytest.raises(OSError, match="no link"),
        h1.reconciler.starting(namespace, wanted, network, settings),
    ):
        raise OSError("no link")
    assert await stored() == []
    with h1.reconciler.starting(namespace, wanted, network, settings):
        port = await h1.own.create("default", PortSpec(network="web", host="h1", device="p0000-000000001"))
    endpoint = ContainerEndpoint(port=port.id, project="default", network=network.id, options=settings)
    members = (Member(name="db"),)
    await h1.reconciler.put(
        Container(id=namespace, namespace=namespace, members=members, endpoints=(endpoint,))
    )
    assert await stored() == [("4f3a", "db", "shop", "postgres", ("web",))]
    await h1.halt()
    h1.boot()
    boot()
    assert await stored() == [("4f3a", "db", "shop", "postgres", ("web",))]
    h1.reconciler.forget_port(port.id)
    assert await stored() == []
