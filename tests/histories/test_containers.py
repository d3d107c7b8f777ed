"""Hosts start and remove containers through partitions, lost answers, crashes and restores, in virtual time.

$PLAIT_CONTAINER_SEEDS sets the number of histories.
"""

import asyncio
import os
import random
from collections import Counter
from contextlib import asynccontextmanager, suppress

import pytest
from msgspec.structs import replace
from tests.histories.test_stores import rush
from tests.support.stores import FaultyStore
from tests.support.tiers import sized

from plait.agent.engine import Engine
from plait.agent.frontend import Site
from plait.agent.options.config import Config
from plait.agent.replica.own_ports import OwnPorts
from plait.diagnose.status import overview
from plait.frontends.engines.containers import Container, ContainerEndpoint, read_member
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.intent import Full, Intent, IntentError, PortSpec, Taken, audit, egress
from plait.intent.closing import closed_group
from plait.intent.commit import spares
from plait.manifest.applying import Applier
from plait.manifest.plan.desired import Prune
from plait.manifest.text import reading
from plait.model.codec import encode
from plait.model.entities import Network, Port
from plait.model.routing.border import BorderReport, ForeignMac
from plait.model.routing.external import Publication
from plait.model.services import Backend, BackendHealth, Service
from plait.store import keys
from plait.store.api import Put, StoreError, StoreUnavailable
from plait.store.identity import StoreIdentity
from plait.store.kinds import object_at
from plait.store.memory import MemoryStore
from plait.store.reads import portions, read_below

LABELS = ({}, {"plait.groups": "jail"}, {"plait.groups": "missing"}, {"plait.service": "shop:80"})
ROUND_TRIP_S = 0.02


class Disk:
    """`synced` outlasts a power failure."""

    problem = path = None

    def __init__(self):
        self.saved, self.synced = {}, {}

    def load(self):
        return {key: value for key, value in self.saved.items() if value is not None}

    def save(self, changes):
        self.saved.update(changes)

    async def sync(self):
        self.synced = dict(self.saved)


class Link(FaultyStore):
    """A connection on which every request takes time, and the answer to a commit may be lost."""

    async def get(self, keys):
        await asyncio.sleep(ROUND_TRIP_S)
        return await super().get(keys)

    async def snapshots(self, prefixes):
        found = await super().snapshots(prefixes)
        await asyncio.sleep(ROUND_TRIP_S)
        return found

    async def snapshot(self, prefix):
        return (await self.snapshots([prefix]))[0]

    async def commit(self, compares, writes):
        outcome = await super().commit(compares, writes)
        await asyncio.sleep(ROUND_TRIP_S)
        self._check()
        return outcome


class Host:
    def __init__(self, name, store):
        self.name, self.link, self.disk = name, Link(store), Disk()
        self.containers, self.lost, self.count = {}, set(), 0
        self.boot()

    def boot(self):
        self.engine = Engine(self.name)
        self.engine.gate.open()
        self.own = OwnPorts(self.link, self.name, self.engine.faults, self.disk, has_gossip=True)
        self.reconciler = ContainerReconciler(Site(Config(host=self.name), self.own, self.engine, None))
        self.tasks = [asyncio.create_task(part.run()) for part in (self.own, self.reconciler)]

    async def halt(self):
        self.lost |= self.own.lost.keys()
        self.own.records._disk = None
        self.own.allow_writes(False)
        for task in self.tasks:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def start(self, name, labels, address=None):
        self.count += 1
        spec = PortSpec(
            network="web", host=self.name, device=f"p0000-{self.count:09x}", addresses=address and (address,)
        )
        port = await self.own.create("default", spec)
        self.containers[name] = port.id, labels
        endpoint = ContainerEndpoint(port=port.id, project="default", network=port.network, names=(name,))
        await self.reconciler.put(
            Container(id=name, members=(read_member(name, labels, {}),), endpoints=(endpoint,))
        )
        return port

    def sweep(self):
        """Remove the ports without a container, as `Attachments` does with those without a link."""
        running = {id for id, _ in self.containers.values()}
        for id in self.own.records.values(keys.bound.prefix(self.name)).keys() - running:
            self.reconciler.forget_port(id)
            self.own.remove(self.own.records.port(id))

    def ports(self):
        found = ((self.own.records.port(id), labels) for id, labels in self.containers.values())
        return [(port, labels) for port, labels in found if port is not None]


@asynccontextmanager
async def cluster(prefix="10.0.0.0/27"):
    intent = Intent(MemoryStore())
    web = await intent.networks.create("web", subnets=[prefix])
    await egress.connect(
        intent, web, router=None, external=(await egress.enable_host_uplink(intent.store)).id
    )
    await intent.groups.create("jail", isolated=True)
    await closed_group(intent)
    hosts = [Host(name, intent.store) for name in ("h1", "h2")]
    try:
        for host in hosts:
            await intent.hosts.create(host.name)
            await host.own.use_network("default", "web")
        await asyncio.sleep(2)
        yield intent, *hosts
    finally:
        for host in hosts:
            await host.halt()


async def restored(backup, hosts):
    store = MemoryStore()
    for portion in portions([Put(key, item.value) for key, item in backup.items.items()]):
        await store.commit([], portion)
    await store.commit([], [Put(keys.STORE_IDENTITY, encode(StoreIdentity(id=os.urandom(8).hex())))])
    for host in hosts:
        await host.halt()
        host.link.lose()
        host.link = Link(store)
        host.boot()
    return Intent(store)


def holders(snapshot):
    """Return the host, or else the port, that holds each address."""
    bound = (key.split("/")[-2:] for key in snapshot.items if key.startswith(keys.BOUND))
    hosts = {port.encode(): spares.owner(host) for host, port in bound}
    claims = {key: item.value for key, item in snapshot.items.items() if key.startswith(keys.ADDRESSES)}
    return {key.rpartition("/")[2]: hosts.get(owner, owner) for key, owner in claims.items()}


def doubled(hosts, others):
    ports = [*(port for host in hosts for port, _ in host.ports()), *others]
    return [
        address for address, count in Counter(ip for port in ports for ip in port.ips).items() if count > 1
    ]


async def history(seed):
    chance = random.Random(seed)
    async with cluster() as (intent, *hosts):
        filters = {"jail": (await intent.groups.get("jail")).id, "missing": await closed_group(intent)}
        backup, undone, machines = await intent.store.snapshot(keys.ROOT), set(), []
        for _ in range(20):
            host, name = chance.choice(hosts), chance.choice("abcd")
            address = chance.choice((None, None, f"10.0.0.{chance.randrange(2, 20)}"))
            match chance.choice(
                ("start",) * 5 + ("stop", "cut", "heal", "crash", "power", "machine", "backup")
            ):
                case "start":
                    host.containers.pop(name, None)
                    host.sweep()
                    with suppress(Taken, Full, StoreError):
                        await host.start(
                            name, chance.choice((*LABELS, {"plait.publish": f"{ord(name)}:80"})), address
                        )
                case "stop":
                    host.containers.pop(name, None)
                case "cut":
                    host.link.lose()
                case "heal":
                    host.link.find()
                case "crash" | "power" as fault:
                    await host.halt()
                    if fault == "power":
                        host.containers, host.disk.saved = {}, dict(host.disk.synced)
                    host.boot()
                case "machine":
                    with suppress(Taken, Full):
                        machines.append(
                            await intent.ports.create(
                                PortSpec(network="web", addresses=address and (address,))
                            )
                        )
                case "backup" if seed % 3 == 0 and chance.random() < 0.6:
                    former, intent = intent, await restored(backup, hosts)
                    changed = (
                        holders(backup).items() ^ holders(await former.store.snapshot(keys.ROOT)).items()
                    )
                    undone |= {address for address, _ in changed}
                    machines = [port for port in await intent.ports.list() if port.host is None]
                case "backup":
                    backup = await intent.store.snapshot(keys.ROOT)
            host.sweep()
            await asyncio.sleep(chance.choice((0, 0.03, 0.07, 0.5)))
            # A host that is cut off can't learn that a restore has given its address to the former holder.
            assert undone.issuperset(doubled(hosts, machines))
            for port, labels in host.ports():
                assert "plait.groups" not in labels or filters[labels["plait.groups"]] in port.groups
        for _ in range(4):
            for host in hosts:
                host.link.find()
                host.sweep()
            await asyncio.sleep(4)
        await check_healed(intent, hosts, may_lose=bool(undone))
        assert not doubled(hosts, machines)


async def check_healed(intent, hosts, *, may_lose=False):
    assert await audit(intent.store) == []
    for host in hosts:
        assert host.own.records.pending == {}
        written = {object_at(key) for call, key in host.link.asked if call == "commit"}
        of_new_services = {Service, Network} if Service in written else set()
        assert written - of_new_services <= {None, Port, Publication, Backend, BackendHealth}, "no policy"
        assert set(await intent.ports.list(host=host.name)) == {port for port, _ in host.ports()}
        portless = {id for id, _ in host.containers.values()} - {port.id for port, _ in host.ports()}
        assert portless <= ({*host.lost, *host.own.lost} if may_lose else set())

    def labelled(label):
        return {port.id for host in hosts for port, labels in host.ports() if label in labels}

    assert {each.port for each in await intent.published.list()} == labelled("plait.publish")
    services = await intent.services.list()
    backends = [
        b for s in services for b in await read_below(intent.store, Backend, keys.backend.prefix(s.id))
    ]
    assert {each.port for each in backends if not each.is_draining} == labelled("plait.service")


@pytest.mark.parametrize("seed", range(int(os.environ.get("PLAIT_CONTAINER_SEEDS", sized(1000, quick=20)))))
@pytest.mark.ci
def test_no_address_is_used_twice_and_the_store_catches_up(seed):
    rush(history(seed))


def in_cluster(prefix="10.0.0.0/24"):
    def decorate(scenario):
        async def run():
            async with cluster(prefix) as parts:
                await scenario(*parts)

        return lambda: rush(run())

    return decorate


@in_cluster()
@pytest.mark.ci
async def test_a_start_waits_for_no_round_trip_and_a_host_at_rest_asks_nothing(intent, h1, h2):
    clock = asyncio.get_running_loop().time
    for number in range(30):
        before = clock()
        await h1.start(f"c{number}", {"plait.groups": "jail", "plait.publish": f"{8000 + number}:80"})
        assert (clock() - before) / ROUND_TRIP_S == 0
        await asyncio.sleep(2)
    h1.link.asked.clear()
    await asyncio.sleep(600)
    assert not h1.link.asked


@in_cluster()
async def test_an_operator_s_changes_outlast_those_that_a_host_made_without_the_store(intent, h1, h2):
    kept, deleted = await h1.start("a", {}), await h1.start("b", {})
    await asyncio.sleep(2)
    h1.link.lose()
    extra = await intent.groups.create("extra")
    await intent.ports.set(kept.id, enabled=False, groups=("extra",))
    await intent.ports.delete(deleted.id)
    for record in h1.reconciler.containers.values():
        await h1.reconciler.put(replace(record, members=(read_member(record.id, LABELS[1], {}),)))
    h1.link.find()
    await asyncio.sleep(5)
    (port,) = await intent.ports.list()
    assert (port.enabled, set(port.groups)) == (False, {extra.id, (await intent.groups.get("jail")).id})


@in_cluster()
async def test_a_restored_store_gets_the_running_containers_again(intent, h1, h2):
    backup = await intent.store.snapshot(keys.ROOT)
    await h1.start("a", {"plait.publish": "80:80"})
    await h2.start("b", LABELS[3])
    await asyncio.sleep(5)
    intent = await restored(backup, (h1, h2))
    await asyncio.sleep(10)
    await check_healed(intent, (h1, h2))


@in_cluster()
async def test_a_label_s_service_is_a_problem_when_its_last_container_has_ended(intent, h1, h2):
    await h1.start("a", LABELS[3])
    await asyncio.sleep(5)
    h1.containers.clear()
    h1.sweep()
    await asyncio.sleep(5)
    assert [service.name for service in await intent.services.list()] == ["shop"]
    assert "shop" in {problem.name for problem in (await overview(intent.store)).verdict}


@in_cluster("10.0.0.0/28")
async def test_one_host_can_use_all_addresses_of_a_subnet(intent, h1, h2):
    assert len({(await h1.start(f"c{number}", {})).ips for number in range(13)}) == 13
    with pytest.raises(Full):
        await h2.start("more", {})


@in_cluster()
async def test_a_spare_address_is_returned_only_by_its_host(intent, h1, h2):
    await intent.ports.create(PortSpec(network="web", addresses=("10.0.0.2",)))
    h1.link.lose()
    with pytest.raises(IntentError, match=r"host 'h1' holds address 10\.0\.0\.3"):
        await intent.ports.create(PortSpec(network="web", addresses=("10.0.0.3",)))
    with pytest.raises(StoreUnavailable, match=r"does not hold address 10\.0\.0\.99"):
        await h1.start("a", {}, "10.0.0.99")
    await intent.hosts.delete("h1")
    await intent.ports.create(PortSpec(network="web", addresses=("10.0.0.3",)))
    assert await audit(intent.store) == []


@in_cluster()
async def test_a_manifest_gets_a_spare_address_and_deletes_a_network_that_has_some(intent, h1, h2):
    async def apply(text, prune):
        await Applier(intent, reading.read([("net.yaml", text)], "default"), prune).apply()
        await asyncio.sleep(5)
        assert await audit(intent.store) == []

    await apply("ports: {vm: {network: web, addresses: [10.0.0.2]}}", Prune.NOTHING)
    assert (await h1.start("a", {})).ips == ("10.0.0.3",)
    h1.containers.clear()
    h1.sweep()
    await asyncio.sleep(5)
    await apply("networks: {other: {}}", Prune.PROJECT)
    assert not (await intent.store.snapshot(keys.SPARES)).items
    assert not h1.own.replica.is_active


@in_cluster()
async def test_a_container_gets_no_spare_address_that_bgp_has_announced_since(intent, h1, h2):
    web = (await intent.networks.share("web", ["65000:100"])).id
    machine = ForeignMac(web, "02:aa:00:00:00:01", "192.0.2.50", ("10.0.0.2",))
    report = BorderReport(segment=web, host="h2", macs=(machine,))
    await intent.store.commit([], [Put(keys.foreign(web, "h2"), encode(report))])
    await asyncio.sleep(5)
    h1.link.lose()
    assert (await h1.start("a", {})).ips == ("10.0.0.3",)


@in_cluster()
async def test_a_container_gets_its_name_when_the_service_that_had_it_ends(intent, h1, h2):
    await h2.start("former", {"plait.service": "shop:80"})
    await asyncio.sleep(2)
    port = await h1.start("shop", {})
    await asyncio.sleep(10)
    assert (await intent.ports.get(port.id)).aliases == ()
    h2.containers.clear()
    h2.sweep()
    await intent.services.delete("shop")
    await asyncio.sleep(2)
    assert (await intent.ports.get(port.id)).aliases == ("shop",)
