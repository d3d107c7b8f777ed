"""A host with the agent's parts for Docker, beside the model of dockerd, in virtual time."""

import asyncio
import inspect
import random
from unittest.mock import patch

import msgspec
from tests.histories.bridges import DockerdWithBridges
from tests.histories.dockerd import Container
from tests.histories.test_containers import Disk
from tests.histories.test_docker import Agent, Switch
from tests.histories.test_stores import rush

from plait.agent.part import Part
from plait.intent import Intent
from plait.model.entities import Network
from plait.net.docker.activation import EngineSocket
from plait.store.memory import MemoryStore


class Server:
    name = "h1"

    def __init__(self) -> None:
        self.relay = None
        self.intent, self.disk, self.devices, self.switch = Intent(MemoryStore()), Disk(), {}, Switch()
        self.docker = DockerdWithBridges(
            random.Random(0), lambda *call: self.agent.answer(*call), lambda container: None, 28
        )

    def start_agent(self) -> None:
        self.agent = Agent(self)
        self.site = self.agent.plugin._site
        self.calls = dict(self.agent.plugin.handlers())
        self.add(self.agent.plugin.parts.adopted)

    def add(self, part: Part) -> None:
        self.calls |= part.handlers()
        self.agent.tasks.append(asyncio.create_task(part.run()))

    def restart_agent(self) -> None:
        """Kill the agent, and start it with only the records that it has synchronized to the disk."""
        self.agent.kill()
        self.disk.saved = dict(self.disk.synced)
        self.start_agent()

    async def call(self, name: str, request: object) -> object:
        """Make a call at the agent's socket. Returns None if the agent is killed meanwhile."""
        self.agent.tasks.append(task := asyncio.create_task(self.calls[name](msgspec.to_builtins(request))))
        tasks = self.agent.tasks
        await asyncio.wait([task])
        tasks.remove(task)
        return None if task.cancelled() else task.result()

    async def add_network(self, name: str, prefix: str) -> Network:
        """Create a network with Plait's driver."""
        await self.docker.add_network(name, prefix, "plait", {"plait.network": name})
        return await self.intent.networks.get(name)

    async def run(
        self, name: str, *networks: str, labels: dict[str, str] | None = None, **settings
    ) -> Container:
        container = self.docker.create(name, labels or {}, networks)
        container.settings[networks[0]] = settings
        await self.docker.start(container)
        await self.settle()
        return container

    async def settle(self, seconds: float = 2) -> None:
        """Let virtual time pass."""
        await asyncio.sleep(seconds)

    def status(self) -> str:
        """Return the state of the containers, which is "ok" without a fault, and all other problems."""
        faults = self.agent.engine.faults
        return "; ".join((faults.state("containers", "ok"), *(problem.text for problem in faults.reported)))


def on_server(scenario):
    """Make a test of a coroutine whose first argument is a `Server`."""

    async def run(arguments):
        random.seed(0)
        server = Server()
        await server.intent.hosts.create(server.name)
        with patch.object(EngineSocket, "listen", server.docker.listen):
            server.start_agent()
            try:
                async with asyncio.timeout(120):
                    await scenario(server, **arguments)
            finally:
                server.agent.kill()

    def test(**arguments):
        rush(run(arguments))

    test.__signature__ = inspect.Signature(list(inspect.signature(scenario).parameters.values())[1:])
    return test
