"""The requests to the store for a port by REST, and the networks that the server remembers to save some."""

import asyncio
import json

import pytest
from tests.support.stores import FaultyStore

from plait.api.access import tokens
from plait.api.access.audit import AuditLog
from plait.api.access.tokens import Caller, Role
from plait.api.app import Api
from plait.api.http import OWNER
from plait.cli.remote.terminal import RemoteTerminal
from plait.cli.session import Session
from plait.intent import Intent, PortSpec
from plait.store.memory import MemoryStore


class Recording(FaultyStore):
    """Lists the requests to a store."""

    def __init__(self, store) -> None:
        super().__init__(store)
        self.requests: list[str] = []

    def _ask(self, call, *keys) -> None:
        self.requests.append(call)


class Server:
    """The API in this process, with network `web`."""

    def __init__(self, folder) -> None:
        self.memory = MemoryStore()
        self.intent, self.store = Intent(self.memory), Recording(self.memory)
        self.audit = AuditLog(folder / "audit.log")
        self.api = Api(Session(), RemoteTerminal, self.store, self.audit, rate=1000)
        self._app = self.api.app(OWNER)

    async def create_port(self, token=None, **fields):
        """Return the status and the value of the answer."""
        received, sent = asyncio.Queue(), []
        received.put_nowait({"type": "http.request", "body": json.dumps(fields).encode()})
        headers = [(b"content-type", b"application/json")]
        headers += [(b"authorization", f"Bearer {token}".encode())] if token else []
        path = "/api/v1/projects/default/ports"

        async def send(message):
            sent.append(message)

        scope = {"type": "http", "method": "POST", "path": path, "query_string": b"", "headers": headers}
        await self._app(scope, received.get, send)
        return sent[0]["status"], json.loads(sent[1]["body"])

    async def requests_for(self, create):
        """Return the requests to the store for a port on a network that has been used before."""
        await create("first")
        self.store.requests.clear()
        await create("second")
        assert await self.intent.ports.get("second")
        return self.store.requests


@pytest.fixture
async def server(tmp_path):
    server = Server(tmp_path)
    await server.intent.networks.create("web", subnets=["10.0.0.0/24"], title="front")
    running = asyncio.create_task(server.api.run())
    yield server
    running.cancel()


async def test_intent_reads_once_and_commits_once(server):
    ports = Intent(server.store).ports
    requests = await server.requests_for(lambda name: ports.create(PortSpec(name=name, network="web")))
    assert requests == ["get", "commit"]


async def test_rest_reads_once_and_commits_once_and_follows_no_change(server):
    requests = await server.requests_for(lambda name: server.create_port(name=name, network="web"))
    assert requests == ["get", "commit"]
    assert server.store.delivered.total() == 0
    [change] = json.loads(server.audit.path.read_text().splitlines()[-1])["changes"]
    assert (change["action"], change["kind"], change["name"]) == ("created", "port", "second")


async def test_a_member_also_costs_a_read_of_its_token_and_of_the_external_networks(server):
    _, token = await tokens.create(server.memory, Caller("ana", Role.MEMBER, "default"))
    requests = await server.requests_for(lambda name: server.create_port(token, name=name, network="web"))
    assert requests == ["get", "get", "snapshot", "commit"]
    await tokens.delete(server.memory, "ana")
    assert (await server.create_port(token, name="third", network="web"))[0] == 401


async def test_a_port_follows_the_name_of_its_network_to_another_network(server):
    await server.create_port(name="first", network="web")
    old = await server.intent.networks.set("web", name="old")
    assert (await server.create_port(name="second", network="web"))[0] == 404
    assert (await server.create_port(name="second", network=old.id))[1]["network"] == "old"
    await server.intent.networks.set("old", name="older")
    assert (await server.create_port(name="third", network=old.id))[1]["network"] == "older"
    new = await server.intent.networks.create("web", subnets=["10.1.0.0/24"])
    assert (await server.create_port(name="fourth", network="web"))[1]["network_id"] == new.id


async def test_a_name_wins_over_a_title_that_an_earlier_port_has_used(server):
    await server.intent.groups.create("open", title="closed-shop")
    _, first = await server.create_port(name="first", network="front", groups=["closed-shop"])
    assert (first["network"], first["groups"]) == ("web", ["open"])
    await server.intent.networks.create("front", subnets=["10.1.0.0/24"])
    await server.intent.groups.create("closed-shop")
    _, second = await server.create_port(name="second", network="front", groups=["closed-shop"])
    assert (second["network"], second["groups"]) == ("front", ["closed-shop"])
