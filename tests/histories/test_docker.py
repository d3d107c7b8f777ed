"""Docker's calls and events meet slow answers, a lost store and restarts of both daemons, in virtual time.

$PLAIT_DOCKER_SEEDS sets the number of histories.
"""

import asyncio
import os
import random
from contextlib import asynccontextmanager, suppress
from tempfile import TemporaryDirectory

import pytest
from tests.histories.dockerd import Dockerd, Links, Refused
from tests.histories.test_containers import LABELS, Disk, Link
from tests.histories.test_stores import rush
from tests.support.sizes import differences, kinds_of_keys, sizes
from tests.support.tiers import sized
from tests.unit.frontends.sites import SiteWithDocker

from plait.agent.engine import Engine
from plait.agent.feeds.intent import IntentFeed
from plait.agent.options.config import Config
from plait.agent.replica.addresses import MIN_SPARES
from plait.agent.replica.own_ports import OwnPorts
from plait.docker.driver.plugin import DockerPlugin
from plait.frontends.attachments import Attachments
from plait.intent import Intent, audit, egress
from plait.intent.closing import closed_group
from plait.intent.cluster.containers import read_containers
from plait.model.entities import Port, PortState, PortStatus
from plait.reach.api import Interest
from plait.reconcile.switch import SwitchState
from plait.store import keys
from plait.store.memory import MemoryStore

VERSIONS = (28, 29)
LIMITS = {"Faults._by_component": 4, "Burst._deadlines": 8, "Replica._newer[]": 4}
"""An entry for each component; the ports and the keys of the last burst of starts."""


class Switch:
    def __init__(self):
        self.answers = asyncio.Event()
        self.answers.set()

    async def in_force(self, port):
        await self.answers.wait()
        await asyncio.sleep(0.01)
        state = PortState.UP if port.enabled else PortState.DOWN
        return PortStatus(port=port.id, host=port.host, sequence=port.sequence, state=state)


class Uplink:
    async def refuse_taken(self, listeners, engines=()): ...

    async def in_force(self, *published): ...

    async def released(self, publications): ...

    async def routed(self, network, port): ...


class Agent:
    """The real frontend. It is killed by taking its disk, links and store away, so it can't clean up."""

    def __init__(self, host, make_reach=lambda engine: None):
        self.link, self.links, self.engine = Link(host.intent.store), Links(host.docker), Engine(host.name)
        self.links.devices = host.devices
        self.own = OwnPorts(self.link, host.name, self.engine.faults, host.disk, has_gossip=True)
        feed = IntentFeed(self.link, self.engine, Interest(), lambda reason: None, replica=self.own.replica)
        self.engine.gate.open()
        site = SiteWithDocker(
            Config(host=host.name, **getattr(host, "options", {})),
            self.own,
            self.engine,
            host.switch,
            others=make_reach(self.engine),
            links=self.links,
            ask_docker=host.docker.ask,
            has_agent=host.relay is None,
            relay=host.relay,
            host_uplink=Uplink(),
        )
        attachments = Attachments(site)
        self.plugin = DockerPlugin(site, attachments)
        self.plugin.parts.engine._socket = host.docker
        self.remembered = asyncio.create_task(self.plugin.parts.endpoints.remember())
        parts = (self.own, self.own.containers, feed, attachments, attachments.containers)
        self.tasks = [*map(asyncio.create_task, (*(part.run() for part in parts), self.plugin.follow()))]

    async def answer(self, path, body):
        self.tasks.append(task := asyncio.create_task(self.plugin.answer(path, body)))
        await asyncio.wait([task])
        if task.cancelled():
            raise Refused(f"Post http://%2Frun%2Fplait.sock{path}: EOF")
        return task.result().body

    def kill(self):
        self.own.records._disk = self.own._disk = None
        self.links.devices = {}
        self.link.lose()
        for task in self.tasks:
            task.cancel() or task.result()

    def sizes(self):
        # No switch takes the flows here.
        return sizes((self.plugin, self.own, self.engine), without=(SwitchState, MemoryStore, asyncio.Task))

    def ports(self):
        return {
            port.mac: port
            for port in self.own.records.find_all(Port, keys.bound.prefix(self.own.records.host))
        }


class Host:
    relay = None
    """Only a host without an agent has a relay."""

    def __init__(self, intent, chance, groups, version, name="h1", root=None):
        self.name = name
        self.intent, self.groups, self.disk, self.devices = intent, groups, Disk(), {}
        self.switch = Switch()
        self.traps = {}
        self.docker = Dockerd(chance, self._answer, self.check_filter, version, root)
        self.docker.has_files = self.relay is None
        self.agent, self.is_cut = Agent(self), False

    async def _answer(self, path, body):
        reply = await self.agent.answer(path, body)
        if fault := self.traps.pop(path.rpartition(".")[2], None):
            asyncio.get_running_loop().call_soon(fault)
        return reply

    def after(self, call, fault):
        """Let a fault happen once, between the next such call of Docker's and the one that follows it."""
        self.traps[call] = fault

    def lose_power(self):
        self.devices, self.disk.saved = {}, dict(self.disk.synced)
        self.docker.crash()
        self.restart_agent()

    def restart_agent(self):
        self.agent.kill()
        self.agent = Agent(self)
        self.set_cut(self.is_cut)

    def set_cut(self, is_cut):
        self.is_cut = is_cut
        (self.agent.link.lose if is_cut else self.agent.link.find)()

    def running(self):
        return [each for each in self.docker.containers.values() if each.state == "running"]

    def status(self):
        return self.agent.engine.faults.state("containers", "ok")

    async def published(self):
        """Return the MAC that each published port leads to."""
        macs = {port.id: port.mac for port in await self.intent.ports.list()}
        return {each.number: macs[each.port] for each in await self.intent.published.list()}

    def check_filter(self, container):
        """A container has its own groups and no other's, or is closed."""
        ports, closed = self.agent.ports(), self.groups["missing"][0]
        for endpoint in container.endpoints.values():
            port = ports[endpoint["MacAddress"]]
            assert port.ips == tuple(filter(None, map(endpoint.get, ("IPAddress", "GlobalIPv6Address"))))
            assert closed in port.groups or port.groups == self.groups[container.labels.get("plait.groups")]

    async def check_settled(self):
        await self.docker.finish()
        await asyncio.sleep(8)
        await self.docker.finish()
        stored, running = await self.intent.ports.list(), self.running()
        assert {port.mac: (port.aliases, port.groups) for port in stored} == {
            endpoint["MacAddress"]: ((each.name,), self.groups[each.labels.get("plait.groups")])
            for each in running
            for endpoint in each.endpoints.values()
        }
        assert self.devices.keys() == {port.device for port in stored}
        assert not self.agent.own.addresses._promised
        programmed = {
            each.published: endpoint["MacAddress"]
            for each in running
            for endpoint in each.endpoints.values()
            if each.published and endpoint["EndpointID"] in self.docker.programmed
        }
        assert programmed.items() <= (await self.published()).items()
        status, published = self.status(), await self.published()
        assert published.keys() <= {each.published for each in running}
        for each in (each for each in running if each.endpoints):
            assert each.published in (0, *published) or f"{each.name!r} lacks the published port" in status
        for each in self.docker.containers.values():
            assert each.error == ""
        assert status.count("is closed") == sum(
            "missing" in each.labels.values() for each in running if each.endpoints
        )
        assert await audit(self.intent.store) == []
        assert {record.id: record.state for record in (await read_containers(self.intent.store)).records} == {
            each.id: each.state for each in self.docker.containers.values() if each.networks
        }

    async def check_like_fresh(self):
        """The agent's collections and the store's keys are those that a new agent has."""
        held, stored = self.agent.sizes(), await self.intent.store.snapshot(keys.ROOT)
        self.restart_agent()
        await asyncio.sleep(60)
        assert not differences(held, self.agent.sizes(), self.limits())
        assert (await self.intent.store.snapshot(keys.ROOT)).items.keys() == stored.items.keys()

    async def stored_kinds(self):
        """Return the store's keys by kind. The spare addresses, which have a limit, are left out."""
        kinds = kinds_of_keys(await self.intent.store.snapshot(keys.ROOT))
        spares = kinds.pop("spare")
        assert spares <= 2 * MIN_SPARES * len(self.docker.networks)
        kinds["alloc/ip"] -= spares
        return kinds

    def limits(self):
        """Return the limits of the collections that a new agent may lack, by the things that live."""
        endpoints = sum(len(container.endpoints) for container in self.running())
        return {
            "_Endpoint.routes": 2 * endpoints,
            "HeldAddresses._shares": len(self.docker.networks),
            "DockerNetworks.names": len(self.docker.networks) + 1,
            "DnsServers._listed": len(self.docker.networks) + 1,
            "DockerNetworks._young": len(self.docker.networks),
            **LIMITS,
        }

    async def check_quiet(self):
        """Neither Docker nor the store gets a request for a minute."""
        self.docker.asked.clear()
        self.agent.link.asked.clear()
        await asyncio.sleep(60)
        assert (self.docker.asked, self.agent.link.asked) == ({}, {})


@asynccontextmanager
async def docker_host(chance, version=28):
    random.seed(chance.random())
    intent = Intent(MemoryStore())
    await intent.hosts.create("h1")
    await egress.enable_host_uplink(intent.store)
    jail = await intent.groups.create("jail", isolated=True)
    groups = {None: (), "jail": (jail.id,), "missing": (await closed_group(intent),)}
    root = TemporaryDirectory()
    host = Host(intent, chance, groups, version, root=root.name)
    try:
        await host.docker.create_network("back", "10.1.0.0/24")
        await host.docker.create_network("front", "10.2.0.0/24")
        await asyncio.sleep(2)
        yield host
    finally:
        root.cleanup()
        host.agent.kill()


async def restart(docker, container):
    await docker.stop(container)
    await docker.start(container)


async def connect(docker, container, network):
    with suppress(Refused):
        await docker.connect(container, network)


async def history(seed):
    chance = random.Random(seed)
    async with docker_host(chance, VERSIONS[seed % len(VERSIONS)]) as host:
        docker = host.docker
        docker.has_files = chance.random() < 0.7
        for number in range(16):
            some = chance.choice([*docker.containers.values()] or [None])
            commands = ("run",) * 4 + ("restart", "stop", "remove", "connect", "disconnect", "live-restore")
            faults = ("slow", "failing", "store", "agent", "dockerd", "power", "hang", "switch", "trap")
            match chance.choice(commands * docker.has_booted.is_set() + faults):
                case "run":
                    networks = chance.choice((("back",), ("front",), ("back", "front")))
                    published = chance.choice((0, 8000 + number))
                    docker.spawn(
                        docker.start(docker.create(f"c{number}", chance.choice(LABELS), networks, published))
                    )
                case "restart" if some:
                    docker.spawn(restart(docker, some))
                case "stop" | "remove" as command if some:
                    docker.spawn(docker.stop(some, remove=command == "remove"))
                case "connect" if some:
                    docker.spawn(connect(docker, some, chance.choice(("back", "front"))))
                case "disconnect" if some:
                    docker.spawn(docker.disconnect(some, chance.choice(("back", "front"))))
                case "hang" if some and docker.has_booted.is_set():
                    docker.hang(some)
                case "switch":
                    answers = host.switch.answers
                    (answers.clear if answers.is_set() else answers.set)()
                    await asyncio.sleep(chance.choice((0, 25)))
                case "live-restore":
                    await docker.restart_live()
                case "slow":
                    docker.delay_s = chance.choice((0.01, 0.3, 2, 12))
                case "failing":
                    docker.is_failing = not docker.is_failing
                case "store":
                    host.set_cut(not host.is_cut)
                case "agent":
                    host.restart_agent()
                case "dockerd":
                    docker.crash()
                case "power":
                    host.lose_power()
                case "trap":
                    fault = chance.choice((host.restart_agent, docker.crash, host.lose_power))
                    host.after(chance.choice(("RequestAddress", "CreateEndpoint", "Join")), fault)
            await asyncio.sleep(chance.choice((0.001, 0.05, 0.2, 2)))
            for container in host.running():
                host.check_filter(container)
        docker.delay_s, docker.is_failing = 0.01, False
        host.traps.clear()
        host.set_cut(False)
        docker.release()
        host.switch.answers.set()
        await asyncio.sleep(60)
        await host.check_settled()
        await host.check_quiet()
        await host.check_like_fresh()


async def passing_containers(seed):
    """Containers with new names and networks come and go, and the store is cut off for some of them."""
    chance = random.Random(seed)
    async with docker_host(chance, VERSIONS[seed % len(VERSIONS)]) as host:
        docker = host.docker
        for labels in LABELS:  # The first of each creates what all share.
            await docker.start(first := docker.create("first", labels, ("back",), 8000))
            await asyncio.sleep(5)
            await docker.stop(first, remove=True)
        await asyncio.sleep(60)
        stored = await host.stored_kinds()
        for number in range(12):
            await docker.create_network(own := f"n{number}", "10.3.0.0/24")
            host.set_cut(chance.random() < 0.2)
            networks = chance.choice(((own,), ("back",)))
            compose = {"com.docker.compose.project": own, "com.docker.compose.service": "app"}
            labels = chance.choice(LABELS) | chance.choice(({}, compose))
            published = chance.choice((0, 8001 + number))
            container = docker.create(f"c{number}", labels, networks, published, docker.build({}))
            await docker.start(container)
            await asyncio.sleep(chance.choice((0, 0.05, 2)))
            await docker.stop(container, remove=True)
            host.set_cut(False)
            await asyncio.sleep(5)
            await docker.remove_network(own)
        await asyncio.sleep(600)
        assert not differences(await host.stored_kinds(), stored)
        await host.check_like_fresh()


@pytest.mark.parametrize("seed", range(sized(100, quick=2)))
@pytest.mark.ci
def test_removed_containers_and_networks_leave_nothing_in_the_agent_or_the_store(seed):
    rush(passing_containers(seed))


@pytest.mark.parametrize("seed", range(int(os.environ.get("PLAIT_DOCKER_SEEDS", sized(500, quick=12)))))
@pytest.mark.ci
def test_containers_are_never_open_and_end_with_exactly_their_ports(seed):
    rush(history(seed))


@pytest.mark.ci
def test_twenty_containers_that_start_together_need_one_inspection_each_and_few_commits():
    async def compose_up():
        async with docker_host(random.Random(0)) as host:
            docker, before = host.docker, (await host.intent.store.get([])).revision
            for number, networks in enumerate([("back",), ("front",)] * 8 + [("back", "front")] * 4):
                docker.spawn(docker.start(docker.create(f"c{number}", {}, networks)))
            await host.check_settled()
            assert len(host.running()) == 20
            assert docker.asked["inspection"] <= 20
            assert (await host.intent.store.get([])).revision - before < len(host.devices)

    rush(compose_up())
