"""A network that an operator has built on outlasts `docker compose down`, and follows the next `up`."""

import pytest
from tests.unit.docker.test_networks import Cluster

from plait.frontends.engines.labels import parse_port
from plait.intent import IntentError, ServiceSpec, audit, egress
from plait.intent.cluster import docker as stored_dockers
from plait.intent.lookup.listing import routers_on

SUBNET = "10.5.0.0/24"


class App(Cluster):
    """The Compose network `app`, beside the operator's router `core`."""

    async def up(self, **options) -> None:
        await self.catch_up()
        self.id = await self.create(self.h1, network="app", **{"subnet": SUBNET} | options)
        self.network = await self.intent.networks.get("app")
        self.own = egress.own_router(self.network)

    async def down(self) -> None:
        await self.h1.remove(self.id)

    async def build(self, addition: str) -> None:
        intent = self.intent
        match addition:
            case "peering":
                await intent.peerings.add(self.own, "core")
                await intent.peerings.add("core", self.own)
                await intent.routes.add("core", "10.9.0.0/24", via=self.own)
            case "route":
                await intent.routes.add(self.own, "10.9.0.0/24", next_hops=["10.5.0.9"])
            case "sharing":
                await intent.networks.share("app", ["65000:5000"])
            case "service":
                await intent.services.create(ServiceSpec(name="api", network="app", ports=[parse_port("80")]))

    async def routers(self) -> dict[str, str | None]:
        """Return the external network of each router on it."""
        routers = await routers_on(self.store, self.network.id)
        return {router.name: router.gateway and router.gateway.network for router in routers}

    async def whole(self) -> list:
        states = [await self.intent.routers.state(router.id) for router in await self.intent.routers.list()]
        routers = [(state.router, state.interfaces, state.asked) for state in states]
        return [routers, await self.intent.subnets.list("app"), await self.intent.services.list()]


@pytest.fixture
async def app() -> App:
    app = App()
    app.uplink, app.h1 = (await egress.enable_host_uplink(app.store)).id, app.host("h1")
    await app.intent.routers.create("core")
    return app


@pytest.mark.parametrize("addition", ["peering", "route", "sharing", "service"])
async def test_it_stays_whole_until_the_printed_command_deletes_it(app, addition):
    await app.up()
    await app.build(addition)
    before, network = await app.whole(), await app.intent.networks.get("app")
    await app.down()
    await app.up(subnet="")
    assert (await app.whole(), app.network) == (before, network)
    await app.down()
    for change in ({"subnet": "10.6.0.0/24"}, {"vni": "77"}, {"gateway": "10.5.0.254/24"}):
        with pytest.raises(IntentError, match="run 'plait network delete app --force'"):
            await app.up(internal=True, **change)
    assert await app.whole() == before
    await app.intent.networks.delete("app", cascade=True)
    assert ([router.name for router in await app.intent.routers.list()], await audit(app.store)) == (
        ["core"],
        [],
    )
    await app.up(subnet="10.6.0.0/24")


@pytest.mark.parametrize("options", [{"router": "core", "mtu": "1300", "dscp": "8"}, {"internal": True}])
async def test_the_settings_of_the_files_keep_no_network(app, options):
    await app.up(**options)
    await app.build("sharing")
    await app.down()
    await app.up(**options)
    await app.intent.networks.share("app", [])
    await app.down()
    assert await app.prefixes() == {}


@pytest.mark.parametrize("addition", ["peering", "route"])
async def test_internal_always_applies_and_ends_with_the_files(app, addition):
    await app.up()
    await app.build(addition)
    await app.down()
    await app.up(internal=True)
    assert (app.network.is_internal, await app.routers()) == (True, {})
    await app.down()
    await app.up()
    assert (app.network.is_internal, await app.routers()) == (False, {app.own: app.uplink})
    assert bool((await app.intent.routers.state(app.own)).asked) == (addition == "peering")


async def test_a_network_that_a_command_made_internal_stays_internal(app):
    await app.up()
    await app.build("sharing")
    await app.intent.interfaces.remove(app.own, SUBNET)
    await app.intent.networks.set("app", is_internal=True)
    await app.down()
    await app.up()
    assert (app.network.is_internal, await app.routers()) == (True, {})


@pytest.mark.parametrize("opening", [{"router": "core"}, {"external": "office"}])
async def test_options_begin_and_end_with_the_files_and_those_of_commands_stay(app, opening):
    await app.intent.networks.create("office", physical="office")
    await app.up()
    await app.build("sharing")
    await app.intent.networks.set("app", mtu_bytes=1300)
    await app.down()
    await app.up(metadata="true", dscp="8", **opening)
    assert (app.network.qos.dscp, app.uplink in (await app.routers()).values()) == (8, False)
    await app.down()
    await app.up()
    assert (app.network.mtu_bytes, app.network.qos, app.network.reaches_metadata) == (1300, None, False)
    assert await app.routers() == {app.own: app.uplink}


async def test_a_peering_during_the_decision_keeps_the_network(app, monkeypatch):
    async def read_and_peer(*arguments):
        monkeypatch.undo()
        additions = await stored_dockers.read_additions(*arguments)
        await app.build("peering")
        return additions

    await app.up()
    monkeypatch.setattr(stored_dockers, "read_additions", read_and_peer)
    await app.down()
    assert await app.routers() == {app.own: app.uplink}
