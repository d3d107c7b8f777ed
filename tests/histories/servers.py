"""Servers with the real frontend for Docker, which share a store and the service shop/db, in virtual time.

Gossip is modelled at its worst: each host receives all endpoints, also of hosts without the store.
"""

import asyncio
import inspect
import random
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.histories.bridges import DockerdWithBridges
from tests.histories.dockerd import Container
from tests.histories.test_containers import Disk
from tests.histories.test_docker import Agent, Switch
from tests.histories.test_stores import rush

from plait.agent.feeds.confined import ScreenedEndpoints
from plait.agent.feeds.withheld import WithheldEndpoints
from plait.intent import Intent, egress
from plait.model.codec import encode
from plait.model.compose.applications import Machine
from plait.model.compose.service_data import ServiceData
from plait.model.entities import Endpoint, Health, LiveHost
from plait.model.view.records import Change
from plait.store import keys
from plait.store.api import Delete, Put, Snapshot
from plait.store.identity import StoreIdentity
from plait.store.memory import MemoryStore
from plait.store.moving.records import commits

NAME = "shop-db-1"
VOLUME = {"Type": "volume", "Destination": "/data", "RW": True}
_OF_COMPOSE = {"project": "shop", "service": "db", "oneoff": "False", "container-number": "1"}
LABELS = {f"com.docker.compose.{name}": value for name, value in _OF_COMPOSE.items()}


class Reach(WithheldEndpoints):
    def __init__(self, engine) -> None:
        super().__init__(ScreenedEndpoints(engine))

    async def complete(self, network: str) -> None: ...


class Server:
    relay = None

    def __init__(self, cluster: "Cluster", name: str) -> None:
        self.cluster, self.name, self.has_store = cluster, name, True
        self.disk, self.devices, self.switch = Disk(), {}, Switch()
        self.docker = DockerdWithBridges(
            cluster.chance,
            lambda *call: self.agent.answer(*call),
            lambda container: None,
            28,
            str(cluster.folder / name),
        )
        self.db: Container | None = None

    @property
    def intent(self) -> Intent:
        return self.cluster.intent

    @property
    def machine(self) -> Machine:
        return Machine(self.name, self.docker.networks["none"])

    @property
    def runs(self) -> bool:
        return self.db is not None and self.db.state == "running"

    async def start_agent(self) -> None:
        self.agent = Agent(self, Reach)
        await self.set_store(self.has_store)

    async def set_store(self, has_store: bool) -> None:
        """Connect or cut the host. Its records end at once, as after their lease."""
        self.has_store = has_store
        (self.agent.link.find if has_store else self.agent.link.lose)()
        live = LiveHost(name=self.name, vtep=f"192.0.2.{self.name[1]}")
        records = {keys.host(self.name): live, keys.health(self.name): Health(host=self.name)}
        writes = [Put(key, encode(record)) if has_store else Delete(key) for key, record in records.items()]
        await self.intent.store.commit([], writes)

    async def deploy(self, *, mounts=(VOLUME,), labels=LABELS, networks=("back",), published=0) -> str:
        """Replace the container, and return Docker's error."""
        await self.remove()
        self.db = self.docker.create(NAME, labels, networks, published)
        self.db.mounts = mounts
        await self.docker.start(self.db)
        await settle()
        return self.db.error

    async def remove(self) -> None:
        if self.db is not None:
            await self.docker.stop(self.db, remove=True)
            await settle()

    async def take_data(self) -> None:
        await self.intent.applications.hand_over("shop", "db", self.machine)
        await settle()

    def endpoints(self) -> list[Endpoint]:
        return [
            Endpoint(
                network=port.network,
                port=port.id,
                mac=port.mac,
                host=self.name,
                ips=port.ips,
                names=port.aliases,
            )
            for port in self.agent.ports().values()
        ]

    def reaches(self) -> set[str]:
        """Return the hosts whose databases a client on this host would reach."""
        reach = self.agent.plugin._site.others
        others = (server for server in self.cluster.servers.values() if server is not self)
        announced = {endpoint.port: endpoint for server in others for endpoint in server.endpoints()}
        known = {id: endpoint for network in reach.networks() for id, endpoint in reach.of(network).items()}
        changed = [id for id in known | announced if known.get(id) != announced.get(id)]
        reach.change(Change(Endpoint, id, announced.get(id)) for id in changed)
        return {endpoint.host for endpoint in (*self.agent.engine.view.all(Endpoint), *self.endpoints())}

    def status(self) -> str:
        return self.agent.engine.faults.state("containers", "ok")


class Cluster:
    def __init__(self, seed: int, folder: Path) -> None:
        random.seed(seed)
        self.chance, self.folder = random.Random(seed), folder
        self.intent = Intent(MemoryStore())
        self.servers: dict[str, Server] = {}

    async def install(self, name: str) -> Server:
        """Join a machine with an empty disk, which may have the name of a former one."""
        if name in self.servers:
            self.servers[name].agent.kill()
        else:
            await self.intent.hosts.create(name)
        server = self.servers[name] = Server(self, name)
        await server.docker.add_network("none", "172.31.0.0/30")
        await server.start_agent()
        await settle()
        await server.docker.add_network("back", "10.1.0.0/26", "plait", {"plait.network": "back"})
        await settle()
        return server

    async def place(self, *hosts: str) -> None:
        await self.intent.applications.place("shop", "db", hosts)
        await settle()

    async def data(self) -> ServiceData:
        return ServiceData(await self.intent.applications.get("shop"), "db")

    async def snapshot(self) -> Snapshot:
        return await self.intent.store.snapshot(keys.ROOT)

    async def restore(self, snapshot: Snapshot) -> None:
        """Replace the store by an older one, which all hosts accept."""
        self.intent = Intent(store := MemoryStore())
        for portion in commits(Put(key, item.value) for key, item in snapshot.items.items()):
            await store.commit([], portion)
        identity = StoreIdentity(id=self.chance.randbytes(8).hex())
        await store.commit([], [Put(keys.STORE_IDENTITY, encode(identity))])
        for server in self.servers.values():
            server.agent.kill()
            await server.start_agent()
        await settle()


async def settle() -> None:
    """Let virtual time pass."""
    await asyncio.sleep(4)


def on_servers(scenario):
    """Make a test of a coroutine that gets a `Cluster`, and its servers h1 and h2."""

    async def run(arguments, folder):
        cluster = Cluster(arguments.get("seed", 0), folder)
        await egress.enable_host_uplink(cluster.intent.store)
        try:
            await scenario(cluster, await cluster.install("h1"), await cluster.install("h2"), **arguments)
        finally:
            for server in cluster.servers.values():
                server.agent.kill()

    def test(**arguments):
        with TemporaryDirectory() as folder:
            rush(run(arguments, Path(folder)))

    test.__signature__ = inspect.Signature(list(inspect.signature(scenario).parameters.values())[3:])
    return test
