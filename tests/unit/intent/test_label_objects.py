"""The end of labels' objects in the store: its conditions, its races, and the addresses that it leaves."""

import pytest
from msgspec.structs import replace
from tests.histories.test_stores import rush
from tests.unit.manifest.stores import apply

from plait.cluster.confinement import upkeep
from plait.cluster.confinement.committing import Committer
from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import admission_writes
from plait.diagnose.status import overview
from plait.diagnose.subnets import subnet_notices
from plait.frontends.engines import labels, serving
from plait.intent import Full, Intent, PortSpec, audit, egress
from plait.intent.cluster.docker import write_docker
from plait.intent.commit import kept_addresses, spares
from plait.intent.domain_groups import destination, group_name, groups_for
from plait.intent.errors import NotGranted
from plait.intent.external.publishing import PortNumber
from plait.intent.label_objects import end_unused
from plait.intent.services.service_spec import HealthCheckChange, ServiceSpec, parse_port
from plait.model.cluster.grants import Grant
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.model.engines.docker import DockerNetwork, DockerPool
from plait.model.engines.label_needs import LabelNeed, LabelReport
from plait.model.security.policy import Action, Direction
from plait.model.services import Affinity, Check, Orchestration, Service
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

DOMAINS = [destination("example.com:443"), destination("*.example.org")]
GROUP = group_name(DOMAINS)


async def project(*prefixes: str, store=None) -> Intent:
    intent = Intent(store or MemoryStore())
    await intent.hosts.create("h1")
    await intent.networks.create("web", subnets=prefixes or ["10.0.0.0/24"])
    return intent


async def declare(intent: Intent, name: str, **more) -> Service:
    spec = ServiceSpec(name=name, network="web", ports=(parse_port("80"),), is_declared=True)
    return await intent.services.create(replace(spec, **more))


async def report(intent: Intent, *needs: LabelNeed, host: str = "h1") -> None:
    await intent.store.commit([], [Put(keys.label_needs(host), encode(LabelReport(host=host, needs=needs)))])


async def left(intent: Intent) -> set[str]:
    await end_unused(intent)
    assert await audit(intent.store) == []
    return {thing.name for thing in (*await intent.services.list(), *await intent.groups.list())}


async def ended(intent: Intent, *names: str) -> list[Service]:
    services = []
    for name in names:
        services.append(await declare(intent, name))
        await end_unused(intent)
    return services


async def _publish(intent: Intent) -> None:
    uplink = await egress.enable_host_uplink(intent.store)
    await egress.connect(intent, await intent.networks.get("web"), router=None, external=uplink.id)
    await intent.published.publish(
        PortNumber(8080, 80), service="shop", network=f"{uplink.project}/{uplink.name}"
    )


async def _refer(intent: Intent) -> None:
    await intent.groups.create("db")
    await intent.rules.add("db", Direction.INGRESS, remote_group=GROUP)


async def _shorten(intent: Intent) -> None:
    await declare(intent, "api-v2")
    await intent.services.set("api-v2", aliases=("api",))


BUILT_ON = {
    "nothing": (lambda intent: intent.services.list(), set()),
    "published port": (_publish, {"shop"}),
    "site": (lambda intent: intent.http_routes.create("shop.example.com", service="shop"), {"shop"}),
    "backend": (lambda intent: intent.backends.add("shop", "10.0.0.77"), {"shop"}),
    "affinity": (lambda intent: intent.services.set("shop", affinity=Affinity.CLIENT), {"shop"}),
    "alias": (lambda intent: intent.services.set("shop", aliases=("store",)), {"shop"}),
    "short alias": (_shorten, {"api-v2"}),
    "port": (lambda intent: intent.services.set("shop", ports=(parse_port("81"),)), {"shop"}),
    "check": (
        lambda intent: intent.services.set("shop", health=HealthCheckChange(check=Check.TCP)),
        {"shop"},
    ),
    "name": (lambda intent: intent.services.set("shop", name="store"), {"store"}),
    "file": (lambda intent: apply(intent, "services: {shop: {network: web, ports: [80]}}"), {"shop"}),
    "file of the group": (lambda intent: apply(intent, f"groups: {{{GROUP}: {{}}}}"), {GROUP}),
    "other file": (lambda intent: apply(intent, "networks: {web: {}}"), set()),
    "rule": (lambda intent: intent.rules.add(GROUP, Direction.EGRESS, domain="example.net"), {GROUP}),
    "reference": (_refer, {GROUP, "db"}),
    "default": (lambda intent: intent.groups.set(GROUP, ingress=Action.DENY), {GROUP}),
    "member": (lambda intent: intent.ports.create(PortSpec(network="web", groups=(GROUP,))), {GROUP}),
    "swarm": (lambda intent: declare(intent, "task", orchestration=Orchestration()), {"task"}),
    "command": (lambda intent: declare(intent, "own", is_declared=False), {"own"}),
    "namesake": (lambda intent: declare(intent, "api-web", aliases=("api",)), set()),
}


@pytest.mark.parametrize("case", BUILT_ON)
async def test_only_an_object_that_an_operator_has_built_on_stays(case):
    intent, (build, staying) = await project(), BUILT_ON[case]
    await declare(intent, "shop")
    await groups_for(intent, DOMAINS)
    await build(intent)
    assert await left(intent) == staying
    for service in await intent.services.list():
        assert service.is_retired == (case not in ("backend", "swarm", "command"))


@pytest.mark.parametrize(("case", "count"), [("published port", 1), ("alias", 0)])
async def test_a_published_port_that_has_outlasted_its_containers_is_a_notice(case, count):
    intent = await project()
    await declare(intent, "shop")
    await BUILT_ON[case][0](intent)
    await end_unused(intent)
    found = [problem for problem in (await overview(intent.store)).others if problem.kind == "service"]
    assert [p.is_notice and "service delete shop --force" in p.remedy for p in found] == [True] * count


async def test_a_label_keeps_its_network_s_service_or_else_one_that_a_router_may_join():
    intent = await project()
    other = await intent.networks.create("other", subnets=["10.1.0.0/24"])
    await declare(intent, "shop")
    await declare(intent, "shop-other", network="other", aliases=("shop",))
    await declare(intent, "db")
    await report(intent, LabelNeed("default", "Shop", other.id), LabelNeed("default", "db", other.id))
    assert await left(intent) == {"shop-other", "db"}


async def dock(intent: Intent, host: str, id: str = "0" * 64) -> None:
    network = (await intent.networks.get("web")).id
    await write_docker(intent.store, DockerNetwork(host=host, id=id, network=network, project="default"))


class Counting(MemoryStore):
    read = ()

    async def snapshots(self, prefixes):
        snapshots = await super().snapshots(prefixes)
        self.read = [*self.read, *(key for snapshot in snapshots for key in snapshot.items)]
        return snapshots


async def test_a_pass_reads_other_hosts_reports_only_for_an_end_and_never_their_networks():
    async def read_by(**released) -> set[str]:
        store.read = ()
        await end_unused(intent, host="h1", **released)
        return {prefix for prefix in (keys.HOST_REPORTS, keys.DOCKER) for key in store.read if prefix in key}

    intent = await project(store=(store := Counting()))
    await intent.hosts.create("h2")
    await dock(intent, "h2")
    await report(intent, host="h2")
    shop, groups = await declare(intent, "shop"), await groups_for(intent, DOMAINS)
    port = await intent.ports.create(PortSpec(network="web", groups=groups))
    await intent.backends.add("shop", port.id)
    assert await read_by() == set()
    await declare(intent, "preview")
    in_use = [LabelNeed("default", "shop", shop.network), LabelNeed("default", GROUP)]
    assert await read_by(released=in_use) == set()
    assert await read_by(released=[LabelNeed("default", "preview", shop.network)]) == {keys.HOST_REPORTS}
    assert [service.name for service in await intent.services.list()] == ["shop"]


class Overtaken(MemoryStore):
    """Runs `rival` just before the first commit that deletes `key`."""

    key, rival = "", None

    async def commit(self, compares, writes):
        if any(write.key == self.key and not isinstance(write, Put) for write in writes):
            self.key = ""
            await self.rival()
        return await super().commit(compares, writes)


@pytest.mark.parametrize("rival", ["report", "report of the group", "backend", "site", "affinity", "rule"])
async def test_an_object_stays_if_it_gets_a_use_just_before_its_end(rival):
    intent = await project(store=(store := Overtaken()))
    shop, (group,) = await declare(intent, "shop"), await groups_for(intent, DOMAINS)
    is_group = rival in ("report of the group", "rule")
    need = LabelNeed("default", GROUP) if is_group else LabelNeed("default", "shop", shop.network)
    store.key = keys.group(group) if is_group else keys.service(shop.id)
    store.rival = lambda: BUILT_ON[rival][0](intent) if rival in BUILT_ON else report(intent, need, host="h2")
    assert await left(intent) == {GROUP if is_group else "shop"}


async def test_a_successor_has_the_addresses_and_the_mac_while_the_subnet_has_others():
    intent = await project("10.0.0.0/28", "fd00::/64")
    (shop,) = await ended(intent, "shop")
    for _ in range(30):
        await intent.ports.delete((port := await intent.ports.create(PortSpec(network="web"))).id)
        assert set(port.ips).isdisjoint(shop.ips)
    assert await declare(intent, "shop") == shop
    assert (await audit(intent.store), (await intent.store.snapshot(keys.SPARES)).items) == ([], {})


async def test_a_file_that_describes_an_ended_service_gives_it_its_address_again():
    intent = await project()
    (shop,) = await ended(intent, "shop")
    await apply(intent, "services: {shop: {network: web, ports: [80]}}")
    assert (await intent.services.get("shop")).ips == shop.ips
    assert await left(intent) == {"shop"}


async def test_a_successor_in_a_file_leaves_its_address_to_an_object_that_asks_for_it():
    intent = await project()
    (shop,) = await ended(intent, "shop")
    both = "network: web, ports: [80]"
    await apply(intent, f"services: {{shop: {{{both}}}, web: {{{both}, addresses: [{shop.ips[0]}]}}}}")
    assert (await intent.services.get("web")).ips == shop.ips
    assert await left(intent) == {"shop", "web"}


async def test_a_full_subnet_takes_the_address_of_the_service_that_has_ended_first():
    intent = await project("10.0.0.0/29")
    services = await ended(intent, "a", "b", "c", "d", "e", "a")
    assert (await intent.ports.create(PortSpec(network="web"))).ips == services[1].ips
    assert (await declare(intent, "b")).ips == services[2].ips
    assert await declare(intent, "a") == services[0]
    assert await audit(intent.store) == []


async def test_an_ended_service_gives_way_to_a_request_a_file_and_the_end_of_its_network():
    intent = await project("10.0.0.0/24", "fd00::/64")
    a, b, _ = await ended(intent, "a", "b", "c")
    await intent.ports.create(PortSpec(network="web", addresses=a.ips[:1]))
    await apply(intent, f"ports: {{vm: {{network: web, addresses: [{b.ips[0]}]}}}}")
    successor = await declare(intent, "a")
    assert (successor.ips[0] != a.ips[0], successor.ips[1]) == (True, a.ips[1])
    assert await audit(intent.store) == []
    await intent.networks.delete("web", cascade=True)
    assert [each.items for each in await intent.store.snapshots([keys.SPARES, keys.ADDRESSES])] == [{}, {}]


async def test_a_large_subnet_keeps_only_the_newest_addresses(monkeypatch):
    monkeypatch.setattr(kept_addresses, "MAX_PER_SUBNET", 2)
    intent = await project("fd00::/64")
    services = await ended(intent, "a", "b", "c")
    kept = (await intent.store.snapshot(keys.ADDRESSES)).items
    assert {key.rpartition("/")[2] for key in kept} == {service.ips[0] for service in services[1:]}


async def test_the_services_of_a_swarm_s_tasks_stay_at_the_end_of_its_subnet():
    intent = await project("10.0.0.0/27")
    task, given = await intent.ports.create(PortSpec(network="web")), []
    for name in "abcdeb":
        given += (
            await serving.service_for_task(intent, task, labels.read({"plait.service": f"{name}:80"}))
        ).ips
        await end_unused(intent)
    assert given == [f"10.0.0.{last}" for last in (30, 29, 28, 30, 29, 28)]


async def test_the_notice_and_the_refusal_name_the_holders_of_a_subnet_s_addresses():
    intent = await project("10.0.0.0/28")
    await ended(intent, *"abcdefghijklm")
    for name in ("pr-1", "pr-2", "pr-3", "pr-4", "live"):
        await declare(intent, name)
    for number in range(6):
        await intent.ports.create(PortSpec(name=f"p{number}", network="web"))
    await intent.backends.add("live", "p0")
    assert await subnet_notices(intent.store) == []
    await intent.ports.create(PortSpec(network="web"))
    holders = "4 services without backends (pr-1, pr-2, pr-3, ...), 7 ports and 1 service"
    remedy = (
        "remove stopped containers, delete unused services, or 'plait subnet create PREFIX --network web'"
    )
    (notice,) = await subnet_notices(intent.store)
    assert (notice.name, notice.is_notice) == ("10.0.0.0/28", True)
    assert notice.text == f"12 of 13 addresses are in use by {holders}: {remedy}"
    await intent.ports.create(PortSpec(network="web"))
    with pytest.raises(Full) as refusal:
        await intent.ports.create(PortSpec(network="web"))
    problem = f"subnet 10.0.0.0/28 is full: 13 of 13 addresses in use by {holders.replace('7', '8')}"
    assert str(refusal.value) == f"{problem}: {remedy}"
    await dock(intent, "h1")
    assert "without the report of 1 host (h1)" in (await subnet_notices(intent.store))[0].remedy


async def test_a_further_subnet_is_no_remedy_for_a_docker_network():
    intent = await project("10.0.0.0/28")
    for _ in range(13):
        port = await intent.ports.create(PortSpec(network="web"))
    await intent.subnets.create("web", "10.0.1.0/28")
    assert await subnet_notices(intent.store) == []
    pools = (DockerPool("pool", port.addresses[0].subnet, "10.0.0.0/28"),)
    await write_docker(intent.store, DockerNetwork(host="h1", id="0" * 64, network=port.network, pools=pools))
    (notice,) = await subnet_notices(intent.store)
    assert notice.remedy.startswith("remove containers, or remove the Docker network on each host")


async def test_a_tiny_subnet_that_is_full_is_no_notice():
    intent = await project("10.0.0.0/29")
    for _ in range(5):
        await intent.ports.create(PortSpec(network="web"))
    assert await subnet_notices(intent.store) == []


class Confined:
    """The store of h1, whose commits a manager checks."""

    def __init__(self, store):
        self.store = store

    def __getattr__(self, name):
        return getattr(self.store, name)

    async def commit(self, compares, writes):
        changes = {write.key: getattr(write, "value", None) for write in writes}
        return await Committer().commit(self.store, "h1", compares, changes)


async def confine(intent: Intent) -> Intent:
    grant = Grant(networks=("web",), services=("pr-*",), groups=(GROUP,))
    member = Admission(
        host="h1",
        public_key="00",
        permit="",
        address="192.0.2.1",
        expires_at=0,
        signed_by="",
        grants=(grant,),
    )
    await intent.store.commit([], await admission_writes(Reading(intent.store), member))
    await upkeep.update_all(intent.store)
    return Intent(Confined(intent.store))


@pytest.mark.ci
async def test_a_manager_ends_the_services_of_a_confined_host_which_takes_their_addresses():
    intent = await project("10.0.0.0/28")
    await groups_for(intent, DOMAINS)
    own = await confine(intent)
    for number in range(16):
        service = await declare(own, f"pr-{number}")
        await end_unused(own, host="h1", released=[LabelNeed("default", service.name, service.network)])
        assert (await intent.services.get(service.id)).is_retired
        await upkeep.end_for_confined(intent.store, [keys.label_needs("h1")])
        assert await intent.services.list() == []
    assert await declare(own, service.name) == service
    assert await left(intent) == {GROUP, "plait-closed"}
    assert (await intent.store.snapshot(keys.PROBLEMS)).items == {}


@pytest.mark.ci
async def test_a_confined_host_has_no_say_in_other_networks_and_leaves_the_last_addresses():
    intent = await project("10.0.0.0/28")
    other = await intent.networks.create("other", subnets=["10.1.0.0/24"])
    own = await confine(intent)
    await declare(intent, "db", network="other")
    await ended(intent, *(f"pr-{number}" for number in range(13)))
    await declare(intent, "bank", network="other")
    await report(intent, LabelNeed("default", "bank", other.id))
    assert await left(intent) == {"plait-closed"}
    kept = (await intent.store.snapshot(keys.spare.prefix(spares.ENDED))).items
    foreign = next(key for key in kept if other.id in key)
    with pytest.raises(NotGranted):
        await spares.release(own.store, [foreign])
    with pytest.raises(NotGranted):
        await own.store.commit([], [Put(next(key for key in kept if other.id not in key), b"0 pr-1")])
    for number in range(12):
        await declare(own, f"pr-{number}")
    with pytest.raises(NotGranted, match="the last addresses"):
        await declare(own, "pr-12")


async def previews(count: int) -> None:
    """Write all that hosts write for previews with new names in one /24, beside a service that stays."""
    intent = await project()
    shop = await declare(intent, "shop")
    lasting = LabelNeed("default", "shop", shop.network)
    for number in range(count):
        await report(intent, lasting, LabelNeed("default", f"pr-{number}", shop.network))
        port = await intent.ports.create(PortSpec(network="web"))
        settings = labels.read({"plait.service": f"pr-{number}:80"})
        await serving.serve(intent, port, await serving.service_for(intent, port, settings), settings)
        await intent.ports.delete(port.id)
        await report(intent, lasting)
        await end_unused(intent)
    assert (await intent.services.list(), await audit(intent.store)) == ([shop], [])
    assert await subnet_notices(intent.store) == []
    assert len((await intent.store.snapshot(keys.ROOT)).items) < 2 * 256 + 16


@pytest.mark.parametrize(
    "count", [pytest.param(300, marks=pytest.mark.ci), pytest.param(20_000, marks=pytest.mark.slow)]
)
def test_previews_with_new_names_pass_through_one_subnet(count):
    rush(previews(count))
