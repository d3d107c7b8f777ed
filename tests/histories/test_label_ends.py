"""The services and groups of labels end after their last container, and never before."""

import asyncio
import random
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
from tests.histories.test_containers import Disk
from tests.histories.test_docker import Host, docker_host
from tests.histories.test_docker_faults import run
from tests.histories.test_stores import rush
from tests.support.tiers import sized

from plait.diagnose.status import overview
from plait.frontends.engines import reconciler
from plait.frontends.engines.labels import read
from plait.intent import audit, domain_groups
from plait.intent.label_objects import end_all_unused
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.store import keys
from plait.store.api import Delete

pytestmark = pytest.mark.ci
SHOP = {"plait.service": "shop:80"}
ALL = {**SHOP, "plait.domains": "example.com:443"}
SITE = {"plait.http": "shop.example.com"}
DOMAINS = domain_groups.group_name([domain_groups.destination("example.com:443")])


@asynccontextmanager
async def two_hosts(chance):
    async with docker_host(chance) as h1:
        await h1.intent.hosts.create("h2")
        h2 = Host(h1.intent, chance, h1.groups, 28, name="h2")
        await h2.docker.create_network("back", "10.1.0.0/24")
        h1.docker.on_running = h2.docker.on_running = lambda container: None
        try:
            yield h1, h2
        finally:
            h2.agent.kill()


def on_two_hosts(scenario):
    def test():
        async def play():
            async with two_hosts(random.Random(0)) as hosts:
                await scenario(*hosts)

        rush(play())

    return test


async def made(host) -> set[str]:
    """Return the names of the labels' objects, once all hosts have had their time."""
    await asyncio.sleep(12)
    groups = (group.name for group in await host.intent.groups.list())
    services = {service.name for service in await host.intent.services.list()}
    assert await audit(host.intent.store) == []
    return services | {name for name in groups if name.startswith(domain_groups.PREFIX)}


async def codes(host) -> set[str]:
    return {
        problem.code for problem in (await overview(host.intent.store)).verdict if problem.kind == "service"
    }


async def churn(host, name="other") -> None:
    """Make a host look for objects to end."""
    await host.docker.stop(await run(host.docker, name, {"plait.service": f"{name}:80"}), remove=True)


@on_two_hosts
async def test_objects_end_after_their_last_container_on_any_host(h1, h2):
    containers = [
        await run(host.docker, f"{host.name}-{n}", own)
        for host in (h1, h2)
        for n, own in enumerate((ALL, SITE))
    ]
    before = await h1.intent.services.get("shop")
    for container in containers[:2]:
        await h1.docker.stop(container, remove=True)
    for container in containers[2:]:
        await h2.docker.stop(container)
    await churn(h1)
    assert await made(h1) == {"shop", "shop_example_com", DOMAINS}
    assert [p.name for p in (await overview(h1.intent.store)).verdict if p.kind == "service"] == ["shop"]
    for container in containers[2:]:
        await h2.docker.stop(container, remove=True)
    await asyncio.sleep(1)
    assert await codes(h1) == set()
    assert await made(h1) == set()
    assert not any(key.startswith(keys.SERVICES) for key in h1.agent.own.records.stored)
    await asyncio.gather(h1.check_quiet(), h2.check_quiet())
    await run(h1.docker, "successor", SHOP)
    assert await h1.intent.services.get("shop") == before


@on_two_hosts
async def test_a_replaced_container_leaves_its_service_and_group_untouched(h1, h2):
    old = await run(h1.docker, "old", ALL)
    claims = [keys.name("service", "default", "shop"), keys.name("group", "default", DOMAINS)]
    before = (await h1.intent.store.get(claims)).items
    for number, host in enumerate((h1, h1, h2, h2, h1)):
        previous = h1 if old.id in h1.docker.containers else h2
        await previous.docker.stop(old, remove=True)
        await asyncio.sleep(1)
        old = await run(host.docker, f"new{number}", ALL)
        await asyncio.sleep(6)
    assert len(before) == 2
    assert (await h1.intent.store.get(claims)).items == before


@on_two_hosts
async def test_a_container_that_is_only_created_keeps_the_objects_of_its_predecessor(h1, h2):
    old = await run(h1.docker, "old", ALL)
    await asyncio.sleep(5)
    new = h1.docker.create("new", ALL, ("back",))
    await h1.docker.stop(old, remove=True)
    assert await made(h1) == {"shop", DOMAINS}
    await h1.docker.stop(new, remove=True)
    assert await made(h1) == set()


@on_two_hosts
async def test_a_group_outlasts_its_creation_in_a_slow_store(h1, h2):
    async def slow(intent, destinations):
        ids = await domain_groups.groups_for(intent, destinations)
        await asyncio.sleep(10)
        return ids

    with patch.object(reconciler, "groups_for", slow):
        await h1.agent.plugin._reconciler.provide_groups("default", read(ALL))
    assert await h1.intent.groups.get(DOMAINS)
    assert await made(h1) == set()


@on_two_hosts
async def test_a_container_stays_filtered_if_its_group_ends_during_its_start(h1, h2):
    last = await run(h1.docker, "last", ALL)
    ended = (await h1.intent.groups.get(DOMAINS)).id
    h2.set_cut(True)
    await run(h2.docker, "hidden", ALL)
    await h1.docker.stop(last, remove=True)
    await made(h1)
    memberships = set()
    h2.agent.own.records.watchers.append(
        lambda _: memberships.update(port.groups for port in h2.agent.ports().values())
    )
    h2.set_cut(False)
    await made(h1)
    closed, created = (h1.groups["missing"][0], (await h1.intent.groups.get(DOMAINS)).id)
    assert (created,) in memberships
    assert all({ended, closed, created}.intersection(groups) for groups in memberships)


@on_two_hosts
async def test_a_silent_host_keeps_its_objects_until_it_is_deleted(h1, h2):
    await h2.docker.stop(await run(h2.docker, "stopped", ALL))
    await asyncio.sleep(2)
    h2.agent.kill()
    h2.agent.tasks = []
    await churn(h1)
    assert await made(h1) == {"shop", DOMAINS}
    await h1.intent.hosts.delete("h2")
    await end_all_unused(h1.intent.store)
    assert await made(h1) == set()


@on_two_hosts
async def test_a_host_without_its_disk_releases_nothing_until_docker_has_answered(h1, h2):
    stopped, removed = (
        await run(h2.docker, "stopped", SHOP),
        await run(h2.docker, "x", {"plait.service": "x:80"}),
    )
    for container in (stopped, removed):
        await h2.docker.stop(container)
    await asyncio.sleep(2)
    with patch.object(h2.docker, "_answer", side_effect=ConnectionRefusedError()):
        h2.disk = Disk()
        h2.restart_agent()
        await h2.docker.stop(removed, remove=True)
        await churn(h1)
        assert await made(h1) == {"shop", "x"}
    assert await made(h1) == {"shop"}


@on_two_hosts
async def test_a_hanging_container_that_the_host_does_not_know_keeps_its_service(h1, h2):
    await h2.docker.stop(stopped := await run(h2.docker, "stopped", SHOP))
    h2.docker.hang(stopped)
    h2.disk = Disk()
    h2.restart_agent()
    await churn(h1)
    assert await made(h1) == {"shop"}


@on_two_hosts
async def test_leftovers_end_once_the_last_host_has_reported(h1, h2):
    await asyncio.sleep(5)
    h2.agent.kill()
    h2.agent.tasks = []
    await h1.intent.store.commit([], [Delete(keys.label_needs("h2"))])
    for name in ("left", "own"):
        spec = ServiceSpec(name=name, network="back", ports=(parse_port("80"),), is_declared=name == "left")
        await h1.intent.services.create(spec)
    await domain_groups.groups_for(h1.intent, [domain_groups.destination("example.com:443")])
    await churn(h1)
    assert await made(h1) == {"left", "own", "other", DOMAINS}
    assert [service.name for service in await h1.intent.services.list() if service.is_retired] == ["other"]
    h2.restart_agent()
    assert await made(h1) == {"own"}


@on_two_hosts
async def test_a_container_that_starts_during_a_partition_gets_its_ended_service_back(h1, h2):
    last = await run(h1.docker, "last", ALL)
    before = await h1.intent.services.get("shop")
    h2.set_cut(True)
    await run(h2.docker, "hidden", ALL)
    await h1.docker.stop(last, remove=True)
    assert await made(h1) == set()
    h2.set_cut(False)
    assert await made(h1) == {"shop", DOMAINS}
    state = await h1.intent.services.state("shop")
    assert (state.service, [backend.name for backend in state.backends]) == (before, ["hidden"])
    assert state.backends[0].port.groups == ((await h1.intent.groups.get(DOMAINS)).id,)
    assert h2.status() == "ok"


@on_two_hosts
async def test_a_host_leaves_no_group_and_no_report_after_its_last_network(h1, h2):
    await h2.docker.stop(await run(h2.docker, "last", ALL), remove=True)
    (network,) = await h2.agent.plugin.parts.networks.all()
    await h2.agent.plugin.parts.networks.remove(network.id)
    assert await made(h1) == set()
    assert [*(await h1.intent.store.snapshot(keys.HOST_REPORTS)).items] == [keys.label_needs("h1")]


async def history(seed):
    chance = random.Random(seed)
    async with two_hosts(chance) as hosts:
        alive, addresses = [], {}
        for number in range(30):
            host, name = chance.choice(hosts), chance.choice("abc")
            match chance.choice(
                ("run", "run", "stop", "remove", "remove", "remove", "agent", "store", "docker")
            ):
                case "run":
                    labels = {"plait.service": f"{name}:80", "plait.domains": f"{name}.example.com"}
                    alive.append((host, container := host.docker.create(f"c{number}", labels, ("back",))))
                    await host.docker.start(container)
                case "stop" | "remove" as step if alive:
                    host, container = chance.choice(alive)
                    await host.docker.stop(container, remove=step == "remove")
                    alive = [pair for pair in alive if step == "stop" or pair[1] is not container]
                case "agent":
                    host.restart_agent()
                case "store":
                    host.set_cut(not host.is_cut)
                case "docker":
                    host.docker.crash()
                    await host.docker.finish()
            await asyncio.sleep(chance.choice((0, 0.1, 1.9, 2, 2.1, 5)))
            for service in await host.intent.services.list():
                assert addresses.setdefault(service.name, service.ips) == service.ips
        for host in hosts:
            host.set_cut(False)
        await asyncio.sleep(40)
        named = {container.labels["plait.service"][0] for _, container in alive}
        running = {container.labels["plait.service"][0] for host in hosts for container in host.running()}
        assert running <= {name for name in await made(hosts[0]) if len(name) == 1} <= named
        assert [host.status() for host in hosts] == ["ok", "ok"]
        for host, container in alive:
            await host.docker.stop(container, remove=True)
        assert await made(hosts[0]) == set()
        await asyncio.gather(*(host.check_quiet() for host in hosts))


@pytest.mark.parametrize("seed", range(sized(100, quick=4)))
def test_random_histories_keep_each_address_and_leave_nothing(seed):
    rush(history(seed))


async def previews(count, prefix, together):
    """Pass previews with new names through one subnet, beside a service that stays."""
    async with two_hosts(random.Random(0)) as hosts:
        for host in hosts:
            await host.docker.create_network("previews", prefix)
        await run(hosts[0].docker, "shop", SHOP, ("previews",))
        store, shop = hosts[0].intent.store, await hosts[0].intent.services.get("shop")
        before = len((await store.snapshot(keys.ROOT)).items)

        async def preview(number):
            host = hosts[number % 2]
            labels = {"plait.service": f"pr-{number}:80", "plait.domains": f"pr-{number}.example.com"}
            container = await run(host.docker, f"pr-{number}", labels, ("previews",))
            assert (container.error, len((await host.intent.services.state(f"pr-{number}")).backends)) == (
                "",
                1,
            )
            await host.docker.stop(container, remove=True)

        for first in range(0, count, together):
            await asyncio.gather(*map(preview, range(first, first + together)))
            await asyncio.sleep(5)
        assert await made(hosts[0]) == {"shop"}
        assert await hosts[0].intent.services.list() == [shop]
        assert [host.status() for host in hosts] == ["ok", "ok"]
        assert (await overview(store)).coded_notices == []
        size = 1 << 32 - int(prefix.partition("/")[2])
        assert len((await store.snapshot(keys.ROOT)).items) <= before + 2 * size


def test_previews_with_new_names_pass_through_a_small_subnet():
    rush(previews(20, "10.77.0.0/28", 1))


@pytest.mark.slow
def test_many_previews_at_a_time_pass_through_one_subnet():
    rush(previews(400, "10.77.0.0/24", 20))
