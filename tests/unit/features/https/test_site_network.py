"""A label's site does not stay in an internal network, in whichever order its containers join theirs."""

import pytest
from tests.unit.docker.server import Server, on_server

from plait.intent import audit
from plait.store import keys

SITE = {"plait.http": "shop.example.com", "plait.http.allow": "192.0.2.0/24"}


async def add_networks(server: Server) -> None:
    await server.add_network("back", "10.1.0.0/27")
    await server.add_network("front", "10.2.0.0/27")
    await server.intent.networks.set("back", is_internal=True)


async def served(server: Server) -> tuple[str, int]:
    """Return the site's network, and the number of its backends."""
    await server.settle(5)
    intent = server.intent
    route = await intent.http_routes.get("shop.example.com")
    assert (route.options.allow, server.status(), await audit(intent.store)) == (("192.0.2.0/24",), "ok", [])
    service = await intent.services.get(route.service)
    backends = await intent.store.snapshot(keys.backend.prefix(service.id))
    return (await intent.networks.get(service.network)).name, len(backends.items)


@on_server
async def test_a_new_site_prefers_a_network_that_is_not_internal(server):
    await add_networks(server)
    await server.run("app", "back", "front", labels=SITE)
    assert await served(server) == ("front", 1)


@pytest.mark.parametrize("labels", [SITE, SITE | {"plait.service": "shop:80"}])
@on_server
async def test_a_site_leaves_an_internal_network_when_all_its_containers_have_another(server, labels):
    await add_networks(server)
    first, second = [await server.run(name, "back", labels=labels) for name in ("app-1", "app-2")]
    await server.docker.connect(first, "front")
    assert await served(server) == ("back", 2)
    await server.docker.connect(second, "front")
    assert await served(server) == ("front", 2)
    assert len(await server.intent.services.list(network="back")) == ("plait.service" in labels)
    await server.docker.stop(first, remove=True)
    assert await served(server) == ("front", 1)


@on_server
async def test_a_stopped_site_leaves_an_internal_network_with_its_next_container(server):
    await add_networks(server)
    await server.docker.stop(await server.run("app-1", "back", labels=SITE))
    await server.run("app-2", "back", "front", labels=SITE)
    assert await served(server) == ("front", 1)
