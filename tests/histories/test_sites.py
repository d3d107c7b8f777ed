"""A site keeps its name and its restrictions for as long as its containers exist, in virtual time."""

import asyncio
import inspect
import random
from collections import namedtuple
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace
from tests.histories.test_containers import Disk
from tests.histories.test_label_ends import two_hosts
from tests.histories.test_stores import rush
from tests.support.tiers import sized

from plait.features.https.nesting import closed_paths
from plait.features.https.proxy.sites import routes_to_serve
from plait.features.https.records import ROUTE
from plait.features.https.states import overviews
from plait.intent import InUse, audit
from plait.intent.label_objects import end_all_unused, read_census
from plait.model.cluster.grants import Grant
from plait.model.codec import encode
from plait.model.compose.applications import ApplicationService
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.store import keys
from plait.store.api import Delete, Put

pytestmark = pytest.mark.ci
NAME, OFFICE = "shop.example.com", "192.0.2.0/24"
API, ADMIN = f"{NAME}/api", f"{NAME}/admin"
Answer = namedtuple("Answer", "site network is_restricted")


def labels(name=NAME, *, workload="", service="", **options):
    project, _, of_compose = workload.partition("/")
    compose = {"project": project, "service": of_compose, "oneoff": "False", "container-number": "1"}
    return (
        {"plait.http": name}
        | {f"plait.http.{option}": value for option, value in options.items() if value is not None}
        | ({"plait.service": f"{service}:80"} if service else {})
        | {f"com.docker.compose.{key}": value for key, value in compose.items() if workload}
    )


async def run(host, name, given, network="back", *, settles_s=5):
    await host.docker.start(container := host.docker.create(name, given, (network,)))
    await asyncio.sleep(settles_s)
    return container


async def stop(host, container, *, remove=False):
    """Wait long enough for each refused container to try again."""
    await host.docker.stop(container, remove=remove)
    await asyncio.sleep(40)


async def announce(host, abilities=(SAFE_DEFAULTS,)):
    live = LiveHost(name=host.name, vtep=f"192.0.2.{host.name[1]}", abilities=abilities)
    await host.intent.store.commit([], [Put(keys.host(host.name), encode(live))])
    await asyncio.sleep(3)


async def answer(host, url=NAME):
    """Return the site that a proxy would choose; None for its 404. A closed path has no network."""
    routes = routes_to_serve((await host.intent.store.snapshot(ROUTE.prefix)).items)
    census, by_name = await read_census(host.intent.store), {route.name: route for route in routes}
    closed = closed_paths(routes, {report.host: report for report in census.reports}, census.confined)
    matching = (name for name in (*by_name, *closed) if f"{url}/".startswith(f"{name}/"))
    if (name := max(matching, key=len, default=None)) is None:
        return None
    if (route := by_name.get(name)) is None:
        return Answer(name, None, True)
    network = await host.intent.networks.get((await host.intent.services.get(route.service)).network)
    return Answer(route.name, network.name, route.options.is_restricted)


async def codes(host):
    """Return the faults of sites, besides the lack of a proxy."""
    found = {fault.kind.code for site in await overviews(host.intent.store) for fault in site.problems}
    return found - {"site-no-proxy"}


async def place(host, service, *hosts, site=NAME):
    """Store what a move stores."""
    placed = ApplicationService(name=service, hosts=hosts, grant=Grant(sites=(site,)))
    await host.intent.applications.change("shop", lambda app: app.with_services((*app.services, placed)))


async def check_nothing_is_left(*hosts):
    for host in hosts:
        for container in list(host.docker.containers.values()):
            await host.docker.stop(container, remove=True)
    await asyncio.sleep(20)
    intent = hosts[0].intent
    assert (await intent.http_routes.list(), await intent.services.list()) == ([], [])
    assert await audit(intent.store) == []


@asynccontextmanager
async def cluster(chance):
    async with two_hosts(chance) as (h1, h2):
        await h2.docker.create_network("front", "10.2.0.0/24")
        for host in (h1, h2):
            await announce(host)
        yield h1, h2


def on_cluster(scenario):
    async def play(arguments):
        async with cluster(random.Random(0)) as hosts:
            await scenario(*hosts, **arguments)

    def test(**arguments):
        rush(play(arguments))

    test.__signature__ = inspect.Signature(list(inspect.signature(scenario).parameters.values())[2:])
    return test


# -- the name


@pytest.mark.parametrize("service", ["", "shop"])
@on_cluster
async def test_a_successor_takes_over_the_site_of_a_dead_endpoint(h1, h2, service):
    """No call and no event has reported the end, and another container's inspection hangs."""
    dead = await run(h1, "web", given := labels(service=service, allow=OFFICE))
    h1.docker.hang(await run(h1, "hung", {}))
    del h1.docker.containers[dead.id]
    h1.restart_agent()
    await h1.agent.remembered
    web = await run(h1, "web", given, settles_s=10)
    assert (web.error, await answer(h1), await codes(h1)) == ("", (NAME, "back", True), set())
    (served,) = await h1.intent.services.list()
    port = await h1.intent.ports.get("web")
    assert port.mac == web.endpoints["back"]["MacAddress"]
    assert [at.backend.port for at in (await h1.intent.services.state(served.id)).backends] == [port.id]
    h1.docker.release()
    await check_nothing_is_left(h1, h2)


@pytest.mark.parametrize("service", ["", "shop"])
@on_cluster
async def test_a_copy_gets_a_name_only_after_its_last_container_is_removed(h1, h2, service):
    first, second = [await run(host, "web", labels(service=service)) for host in (h1, h2)]
    await run(h2, "copy", labels(), "front")
    await stop(h1, first)
    await stop(h2, second)
    assert (await answer(h1), await codes(h1)) == ((NAME, "back", False), {"site-stopped"})
    assert f"'plait http release {NAME}'" in h2.status()
    await stop(h1, first, remove=True)
    await h2.docker.start(second)
    await asyncio.sleep(5)
    assert ((await answer(h1)).network, await codes(h1)) == ("back", set())
    await stop(h2, second, remove=True)
    assert ((await answer(h1)).network, h2.status()) == ("front", "ok")
    await check_nothing_is_left(h1, h2)


@on_cluster
async def test_a_namesake_on_another_host_is_no_successor(h1, h2):
    await stop(h1, await run(h1, "web", labels()))
    await run(h2, "web", labels(), "front")
    assert (await answer(h1)).network == "back"


@pytest.mark.parametrize("workload", ["", "shop/web"])
@on_cluster
async def test_a_name_follows_its_workload_to_another_service_at_once(h1, h2, workload):
    old = await run(h1, "web", labels(workload=workload, service="old"))
    await run(h2, "copy", labels(), "front")
    await h1.docker.stop(old, remove=True)
    await run(h2 if workload else h1, "web", labels(workload=workload, service="new"), settles_s=1)
    assert (await h1.intent.http_routes.get(NAME)).service == (await h1.intent.services.get("new")).id
    await asyncio.sleep(40)
    assert (await answer(h1)).network == "back"
    await check_nothing_is_left(h1, h2)


@on_cluster
async def test_a_name_waits_for_a_successor_that_is_only_created(h1, h2):
    old = await run(h1, "old", labels(workload="shop/web", service="old", allow=OFFICE))
    await run(h2, "copy", labels(), "front")
    new = h1.docker.create("new", labels(workload="shop/web", service="new"), ("back",))
    await stop(h1, old, remove=True)
    assert await answer(h1) == (NAME, "back", True)
    await h1.docker.start(new)
    await asyncio.sleep(5)
    assert await answer(h1) == (NAME, "back", False)
    assert {service.name for service in await h1.intent.services.list(network="back")} == {"new"}


@pytest.mark.parametrize(("service", "hosts"), [("web", ()), ("web", ("h2",)), ("front", ("h1",))])
@on_cluster
async def test_a_name_waits_for_a_service_that_moves_or_is_renamed(h1, h2, service, hosts):
    old = await run(h1, "web", labels(workload="shop/web"))
    await run(h2, "copy", labels(), "front")
    await place(h1, service, *hosts)
    await stop(h1, old, remove=True)
    assert (await answer(h1)).network == "back"
    await place(h1, service, "h2")
    await stop(h2, await run(h2, "web", labels(workload=f"shop/{service}")), remove=True)
    assert (await answer(h1)).network == "front"


@on_cluster
async def test_a_name_waits_for_a_service_that_moves_back(h1, h2):
    for host, other in ((h1, h2), (h2, h1)):
        container = await run(host, "web", labels(workload="shop/web"))
        await place(h1, "web", other.name)
        await stop(host, container, remove=True)
        assert await answer(h1) == (NAME, "back", False)


@on_cluster
async def test_a_name_does_not_wait_for_a_service_that_moves_without_it(h1, h2):
    old = await run(h1, "web", labels(workload="shop/web"))
    await place(h1, "web", "h2", site="other.example.com")
    await stop(h1, old, remove=True)
    assert await answer(h1) is None


@on_cluster
async def test_a_name_ends_with_its_label_although_its_service_stays(h1, h2):
    old = await run(h1, "old", labels(service="shop"))
    await run(h1, "new", {"plait.service": "shop:80"})
    await stop(h1, old, remove=True)
    assert await answer(h1) is None


@on_cluster
async def test_a_host_without_its_disk_keeps_the_sites_of_its_stopped_containers(h1, h2):
    await stop(h1, await run(h1, "web", labels(allow=OFFICE)))
    h1.disk = Disk()
    h1.restart_agent()
    await asyncio.sleep(40)
    assert await answer(h1) == (NAME, "back", True)


@pytest.mark.parametrize("is_dead", [False, True])
@on_cluster
async def test_a_release_frees_the_name_of_a_stopped_container_or_a_dead_host(h1, h2, is_dead):
    web = await run(h1, "web", labels())
    await run(h2, "copy", labels(), "front")
    with pytest.raises(InUse, match="1 container"):
        await h2.intent.http_routes.release(NAME)
    if is_dead:
        h1.set_cut(True)
        await h2.intent.store.commit([], [Delete(keys.host("h1"))])
    else:
        await stop(h1, web)
        with pytest.raises(InUse, match="plait http release"):
            await h2.intent.http_routes.set(NAME, allow=("all",))
    await h2.intent.http_routes.release(NAME)
    await asyncio.sleep(40)
    assert ((await answer(h2)).network, h2.status()) == ("front", "ok")
    h1.set_cut(False)
    await check_nothing_is_left(h1, h2)


@on_cluster
async def test_a_deleted_host_holds_no_name(h1, h2):
    await stop(h2, await run(h2, "web", labels()))
    h2.agent.kill()
    h2.agent.tasks = []
    await h1.intent.hosts.delete("h2")
    await end_all_unused(h1.intent.store)
    assert (await answer(h1), await h1.intent.services.list()) == (None, [])


# -- restrictions


@on_cluster
async def test_a_restricted_path_stays_closed_while_its_container_exists(h1, h2):
    await run(h1, "web", labels())
    admin = await run(h2, "admin", labels(ADMIN, allow=OFFICE))
    await stop(h2, admin)
    assert await answer(h1, f"{ADMIN}/users") == (ADMIN, "back", True)
    typo = await run(h2, "typo", labels(ADMIN, allow=""))
    await stop(h2, admin, remove=True)
    assert await answer(h1, f"{ADMIN}/users") == (ADMIN, "back", True)
    await stop(h2, typo, remove=True)
    assert await answer(h1, f"{ADMIN}/users") == (NAME, "back", False)


@pytest.mark.parametrize("is_site_first", [False, True])
@on_cluster
async def test_a_restricted_path_is_closed_before_its_container_starts(h1, h2, is_site_first):
    web = h1.docker.create("web", labels(), ("back",))
    if is_site_first:
        await h1.docker.start(web)
    admin = h2.docker.create("admin", labels(ADMIN, allow=OFFICE), ("back",))
    h2.docker.create("api", labels(API), ("back",))
    if not is_site_first:
        await h1.docker.start(web)
    await asyncio.sleep(40)
    assert await answer(h1, f"{ADMIN}/users") == (ADMIN, None, True)
    assert await answer(h1, API) == (NAME, "back", False)
    assert (await codes(h1), h1.status(), h2.status()) == ({"site-path-closed"}, "ok", "ok")
    await h2.docker.start(admin)
    await asyncio.sleep(5)
    assert (await answer(h1, ADMIN), await codes(h1)) == ((ADMIN, "back", True), set())
    await check_nothing_is_left(h1, h2)


@on_cluster
async def test_a_created_container_takes_no_name_and_closes_its_path_only_until_its_removal(h1, h2):
    await run(h1, "web", labels())
    copy = h2.docker.create("copy", labels(f"{NAME},{ADMIN}", service="copy", allow=OFFICE), ("front",))
    await asyncio.sleep(5)
    admin = await run(h1, "admin", labels(ADMIN))
    assert (await answer(h1), await answer(h1, ADMIN)) == ((NAME, "back", False), (ADMIN, "back", False))
    await stop(h1, admin, remove=True)
    assert await answer(h1, ADMIN) == (ADMIN, None, True)
    await stop(h2, copy, remove=True)
    assert (await answer(h1, ADMIN), await codes(h1)) == ((NAME, "back", False), set())


@pytest.mark.parametrize("is_released", [False, True])
@on_cluster
async def test_a_stopped_container_restricts_its_site_until_it_is_removed(h1, h2, is_released):
    old = await run(h1, "old", labels(allow=OFFICE))
    await run(h1, "new", labels())
    await stop(h1, old)
    assert ((await answer(h1)).is_restricted, await codes(h1)) == (True, {"site-restriction-kept"})
    await (h1.intent.http_routes.release(NAME) if is_released else stop(h1, old, remove=True))
    h1.restart_agent()
    await asyncio.sleep(10)
    assert ((await answer(h1)).is_restricted, await codes(h1)) == (False, set())


@pytest.mark.parametrize(("allow", "is_restricted"), [(None, True), ("all", False)])
@on_cluster
async def test_a_path_has_the_restrictions_of_its_site_unless_it_allows_all(h1, h2, allow, is_restricted):
    web = await run(h1, "web", labels(allow=OFFICE))
    await run(h2, "api", labels(API, allow=allow))
    assert (await answer(h1, API), await codes(h1)) == ((API, "back", is_restricted), set())
    for is_removed in (False, True):
        await stop(h1, web, remove=is_removed)
        assert await answer(h1, API) == (API, "back", is_restricted)
    await check_nothing_is_left(h1, h2)


@on_cluster
async def test_a_site_that_only_restricts_its_paths_passes_only_to_a_restricted_service(h1, h2):
    web = await run(h1, "web", labels(allow=OFFICE))
    await run(h1, "api", labels(API))
    copy = await run(h2, "copy", labels(), "front")
    await stop(h1, web, remove=True)
    assert (await answer(h1, API)).is_restricted
    await stop(h2, copy, remove=True)
    await run(h2, "next", labels(allow=OFFICE), "front")
    assert (await answer(h1), (await answer(h1, API)).is_restricted) == ((NAME, "front", True), True)


@pytest.mark.parametrize("allow", [OFFICE, None])
@on_cluster
async def test_a_path_that_starts_before_its_restricted_site_waits_for_it(h1, h2, allow):
    web = h1.docker.create("web", labels(allow=allow), ("back",))
    await asyncio.sleep(1)
    await run(h2, "api", labels(API))
    assert (await answer(h1, API) is None) == ("waits for the restrictions" in h2.status()) == bool(allow)
    await h1.docker.start(web)
    await asyncio.sleep(20)
    assert (await answer(h1, API), h2.status()) == ((API, "back", bool(allow)), "ok")


# -- the upgrade


@on_cluster
async def test_an_upgrade_keeps_a_public_path_public_until_a_change(h1, h2):
    await announce(h2, ())
    web, api = await run(h1, "web", labels(allow=OFFICE)), await run(h1, "api", labels(API))
    routes = await h1.intent.http_routes.list()
    assert routes == [replace(route, held=(), workloads=(), is_nested=False) for route in routes]
    await announce(h2)
    for container in (web, api):
        await stop(h1, container)
    assert await answer(h1) == (NAME, "back", True)
    for container in (web, api):
        await h1.docker.start(container)
    await run(h2, "admin", labels(ADMIN))
    assert (await answer(h1, API), await codes(h1)) == ((API, "back", False), {"site-path-open"})
    assert (await answer(h1, ADMIN)).is_restricted
    await run(h1, "next", labels(allow="198.51.100.0/24"))
    assert (await answer(h1, API)).is_restricted


@on_cluster
async def test_a_container_without_a_site_causes_no_request_for_sites(h1, h2):
    await run(h1, "web", labels())
    store, read = h1.intent.store, []
    snapshots = store.snapshots
    store.snapshots = lambda prefixes: read.extend(prefixes) or snapshots(prefixes)
    for given in ({}, {"plait.service": "db:80"}):
        await stop(h1, await run(h1, "other", given), remove=True)
    assert read
    assert ROUTE.prefix not in read
    await asyncio.gather(h1.check_quiet(), h2.check_quiet())


# -- histories


class History:
    """An operator's commands for a shop, beside a copy that wants its name.

    `served`: the containers that have run while all hosts had the store. Only those are promised anything.
    """

    def __init__(self, chance, hosts):
        self.chance, self.hosts, self.count = chance, hosts, 0
        self.containers, self.served = [], set()
        self.compose, self.service = "web", ""

    def create(self, host, site, allow):
        self.count += 1
        given = labels(site, allow=allow, workload=f"shop/{site.partition('/')[2] or self.compose}")
        if site == NAME and self.service:
            given["plait.service"] = f"{self.service}:80"
        self.containers.append((host, container := host.docker.create(f"c{self.count}", given, ("back",))))
        return container

    def of_site(self, site):
        return [pair for pair in self.containers if pair[1].labels["plait.http"] == site]

    async def remove(self, host, container):
        self.containers.remove((host, container))
        await host.docker.stop(container, remove=True)

    async def recreate(self, host, old):
        """As Compose does."""
        new = self.create(host, old.labels["plait.http"], old.labels.get("plait.http.allow"))
        if old.id in self.served:
            self.served.add(new.id)
        await self.remove(host, old)
        await host.docker.start(new)

    async def step(self):
        chance = self.chance
        host, container = chance.choice(self.containers)
        is_connected = not any(other.is_cut for other in self.hosts)
        kinds = "stop start crash power recreate rename relabel move replica retire agent store store"
        match chance.choice(kinds.split()):
            case "stop":
                await host.docker.stop(container)
            case "start":
                await host.docker.start(container)
            case "crash":
                host.docker.crash()
                await host.docker.finish()
            case "power":
                host.lose_power()
                await host.docker.finish()
            case "recreate":
                await self.recreate(host, container)
            case "rename" | "relabel" as kind:
                if kind == "rename":
                    self.compose = f"web{self.count}"
                else:
                    self.service = f"shop{self.count}"
                for pair in self.of_site(NAME):
                    await self.recreate(*pair)
                await self.settle()
            case "move" if is_connected and len(self.of_site(NAME)) == 1:
                await self.settle()
                ((host, old),) = self.of_site(NAME)
                other = next(other for other in self.hosts if other is not host)
                await place(host, self.compose, other.name)
                await self.remove(host, old)
                await asyncio.sleep(chance.choice((0, 3, 40)))
                new = self.create(other, NAME, old.labels.get("plait.http.allow"))
                self.served.add(new.id)
                await other.docker.start(new)
                await self.settle()
                await host.intent.applications.delete("shop")
            case "replica":
                site, allow = container.labels["plait.http"], container.labels.get("plait.http.allow")
                other = chance.choice(self.hosts)
                await other.docker.start(self.create(other, site, allow))
            case "retire":
                others = {other.id for _, other in self.of_site(container.labels["plait.http"])}
                if self.served & others - {container.id}:
                    await self.remove(host, container)
            case "agent":
                host.restart_agent()
            case "store":
                host.set_cut(not host.is_cut)

    async def settle(self):
        """End all outages, and check that each running container is served."""
        for host in self.hosts:
            host.set_cut(False)
        await asyncio.sleep(40)
        for site in (NAME, API, ADMIN):
            running = {container.id for _, container in self.of_site(site) if container.state == "running"}
            assert len((await self.hosts[0].intent.http_routes.get(site)).containers) == len(running)
            self.served |= running

    async def watch(self, expected):
        while True:
            for site, is_restricted in expected.items():
                assert await answer(self.hosts[0], f"{site}/x") == (site, "back", is_restricted)
            await asyncio.sleep(1)


async def history(seed):
    chance = random.Random(seed)
    async with cluster(chance) as hosts:
        story, allow = History(chance, hosts), chance.choice((OFFICE, OFFICE, None))
        for site, own in ((NAME, allow), (API, None), (ADMIN, OFFICE)):
            host = chance.choice(hosts)
            await host.docker.start(story.create(host, site, own))
        await story.settle()
        await run(hosts[1], "copy", labels(workload="copy/web"), "front")
        async with asyncio.TaskGroup() as group:
            watching = group.create_task(story.watch({NAME: bool(allow), API: bool(allow), ADMIN: True}))
            for _ in range(20):
                await story.step()
                await asyncio.sleep(chance.choice((0, 0.1, 1.9, 2.1, 5, 35)))
            await story.settle()
            watching.cancel()
        await check_nothing_is_left(*hosts)


@pytest.mark.parametrize("seed", range(sized(100, quick=3)))
def test_random_histories_keep_each_name_and_each_restriction(seed):
    rush(history(seed))


# -- a new load balancer


@pytest.mark.parametrize("holder", ["notes/api", "other/api"])
@pytest.mark.parametrize("is_on_same_host", [True, False])
@on_cluster
async def test_a_load_balancer_waits_for_its_name_without_an_alarm(h1, h2, holder, is_on_same_host):
    async def start(host, name, given):
        given.pop("plait.http")
        container = host.docker.create(name, given, ("back",))
        container.settings = {"back": {"Aliases": ["api"]}}
        await host.docker.start(container)
        await asyncio.sleep(70)
        return container

    old = await start(at := h2 if is_on_same_host else h1, "api-1", labels(workload=holder))
    await start(h2, "api-2", labels(workload="notes/api", service="api"))
    notices = [notice.code for notice in h2.agent.engine.faults.health().notices]
    if holder == "notes/api":
        assert (h2.status(), notices) == ("ok", ["service-awaits-name"])
    else:
        assert "name 'api' is taken by port 'api-1'" in h2.status()
    await at.docker.stop(old, remove=True)
    await asyncio.sleep(3 if holder == "notes/api" else 40)
    assert [service.name for service in await h2.intent.services.list()] == ["api"]
    assert (h2.status(), h2.agent.engine.faults.health().notices) == ("ok", ())
