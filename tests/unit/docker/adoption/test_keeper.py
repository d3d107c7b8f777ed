"""The agent replaces a network whole or not at all, and no container loses its settings on the way."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from msgspec.structs import replace
from tests.histories.dockerd import Container, Refused
from tests.unit.docker.server import Server, on_server

from plait.agent.api.calls import NotNow
from plait.docker.adoption.records import RESERVATION, Adoption, Swap
from plait.model.engines.docker import AddressPool, NetworkDefinition

PREFIX = "172.20.0.0/27"
BRIDGE = NetworkDefinition(name="shop", pools=(AddressPool(PREFIX, "172.20.0.1"),))


def adoption(bridge: NetworkDefinition = BRIDGE, **swap) -> Adoption:
    wanted = replace(bridge, driver="plait", options={"plait.network": bridge.name})
    return Adoption(
        bridge=bridge, wanted=wanted, swap=Swap(**{"former": Adoption(bridge=bridge, wanted=bridge)} | swap)
    )


async def records(server: Server) -> dict[str, Adoption]:
    return (await server.call("adopted", {})).adoptions


async def undo(server: Server) -> None:
    former = (await records(server))["shop"]
    await server.call("adopt", Adoption(bridge=BRIDGE, wanted=BRIDGE, swap=Swap(former=former)))


async def shop(server: Server) -> Container:
    """Create the bridge with a stopped container, and return one that runs above a free address."""
    await server.docker.add_network("shop", PREFIX)
    job = await server.run("job", "shop", Aliases=["cron"])
    web = await server.run("web", "shop", Aliases=["www"])
    await server.docker.stop(job)
    return web


def driver(server: Server, network: str = "shop") -> str:
    return server.docker.definitions[network]["Driver"]


def members(server: Server) -> dict[str, tuple]:
    """Return all that a container must keep."""
    return {
        c.name: (c.state, c.networks, dict(c.settings), [end["IPAddress"] for end in c.endpoints.values()])
        for c in server.docker.containers.values()
    }


def fail_at(server: Server, change: str, error: Exception, times: int = 1000) -> None:
    server.docker.changes.clear()

    async def fail(present: str) -> None:
        if present == change and server.docker.changes.count(change) <= times:
            raise error

    server.docker.before_change = fail


def once_before(server: Server, change: str, event: Callable[[], Awaitable[object]]) -> None:
    async def happen(present: str) -> None:
        if present == change:
            server.docker.before_change = None
            await event()

    server.docker.before_change = happen


@on_server
async def test_containers_keep_their_settings_and_addresses_in_both_directions(server):
    await shop(server)
    await server.run("db", "shop", IPAMConfig={"IPv4Address": "172.20.0.9"})
    before = members(server)
    await server.call("adopt", adoption())
    assert (driver(server), members(server), server.docker.allocated()) == ("plait", before, {PREFIX})
    await undo(server)
    await server.settle()
    assert (driver(server), members(server)) == ("bridge", before)
    assert (await records(server), await server.intent.networks.list()) == ({}, [])
    assert server.docker.networks.keys() == {"shop"}
    assert server.docker.changes.count("connect web") == server.docker.changes.count("connect db") == 2


@pytest.mark.parametrize(
    "step",
    ["disconnect web", "remove shop", "disconnect job", "create plait shop", "connect web", "connect job"],
)
@on_server
async def test_an_agent_that_is_killed_at_any_step_finishes_from_its_disk(server, step):
    async def crash():
        server.restart_agent()
        raise Refused("the request has not arrived")

    await shop(server)
    before = members(server)
    once_before(server, step, crash)
    await server.call("adopt", adoption())
    await server.settle(10)
    assert server.docker.before_change is None
    assert (driver(server), members(server)) == ("plait", before)


@on_server
async def test_a_container_that_gets_another_address_during_a_restart_of_the_agent_gets_its_own_back(server):
    async def crash():
        server.restart_agent()

    web = await shop(server)
    once_before(server, "connect web", crash)
    await server.call("adopt", adoption())
    await server.settle(5)
    assert web.endpoints["shop"]["IPAddress"] == "172.20.0.3"


@on_server
async def test_a_full_disk_stops_the_swap_before_any_change(server):
    await shop(server)
    server.disk.problem = "No space left on device"
    with pytest.raises(NotNow, match="as it was, because the agent can't write to its disk"):
        await server.call("adopt", adoption())
    await server.settle()
    assert (server.docker.changes, await records(server), await server.intent.networks.list()) == ([], {}, [])


@on_server
async def test_a_full_disk_also_stops_each_repetition_of_a_swap(server):
    await server.docker.stop(await shop(server))
    await server.docker.remove_network("shop")
    before, server.disk.problem = members(server), "No space left on device"
    with pytest.raises(NotNow, match="can't write to its disk"):
        await server.call("adopt", adoption(former=None))
    await server.settle()
    assert "disconnect web" not in server.docker.changes
    assert "can't write to its disk" in server.status()
    server.disk.problem = None
    await server.settle(15)
    assert (driver(server), members(server), server.status()) == ("plait", before, "ok")


@on_server
async def test_a_network_that_has_taken_the_name_since_the_plan_is_neither_joined_nor_removed(server):
    await shop(server)
    foreign = await server.intent.networks.create("shop", subnets=[PREFIX])
    with pytest.raises(NotNow, match="another network has the name 'shop'"):
        await server.call("adopt", adoption())
    assert (server.docker.changes, await server.intent.networks.list()) == ([], [foreign])


@pytest.mark.parametrize("by_id", [True, False])
@on_server
async def test_an_operators_network_is_joined_by_consent_and_outlasts_the_undo(server, by_id):
    await server.docker.add_network("shop", PREFIX)
    shared = await server.intent.networks.create("shop", subnets=[PREFIX])
    await server.call("adopt", replace(adoption(), network=shared.id) if by_id else adoption(may_share=True))
    assert (await records(server))["shop"].network == shared.id
    await undo(server)
    await server.settle()
    assert await server.intent.networks.list() == [shared]


@on_server
async def test_no_adoption_begins_without_the_store_but_an_undo_does(server):
    await shop(server)
    before = members(server)
    server.agent.link.lose()
    with pytest.raises(NotNow, match="as it was"):
        await server.call("adopt", adoption())
    assert server.docker.changes == []
    server.agent.link.find()
    await server.settle(10)
    await server.call("adopt", adoption())
    server.agent.link.lose()
    await undo(server)
    assert (driver(server), members(server)) == ("bridge", before)


@pytest.mark.parametrize("step", ["disconnect web", "remove shop", "create plait shop", "connect web"])
@on_server
async def test_a_refusal_leads_back_to_the_bridge(server, step):
    await shop(server)
    before = members(server)
    fail_at(server, step, Refused("Docker refuses"), times=4)
    with pytest.raises(NotNow, match=r"as it was, because .*Docker refuses"):
        await server.call("adopt", adoption())
    await server.settle()
    assert (driver(server), await records(server), await server.intent.networks.list()) == ("bridge", {}, [])
    assert members(server)["web"][3] == before["web"][3]
    assert [c.settings["shop"]["Aliases"] for c in server.docker.containers.values()] == [["cron"], ["www"]]


@on_server
async def test_a_refused_new_network_leaves_nothing_behind(server):
    fail_at(server, "create plait shop", Refused("Docker refuses"))
    with pytest.raises(NotNow, match="as it was"):
        await server.call("adopt", adoption(former=None))
    assert (await records(server), await server.intent.networks.list()) == ({}, [])


@pytest.mark.parametrize("repeats_command", [False, True])
@on_server
async def test_a_docker_that_does_not_answer_only_delays_the_work(server, repeats_command):
    await shop(server)
    before = members(server)
    fail_at(server, "create plait shop", ConnectionResetError("Docker has ended"), times=1 + repeats_command)
    with pytest.raises(NotNow, match="Docker has ended"):
        await server.call("adopt", adoption())
    if repeats_command:
        await server.call("adopt", replace((await records(server))["shop"], swap=adoption().swap))
    await server.settle(5)
    assert (driver(server), members(server)) == ("plait", before)


@on_server
async def test_a_container_that_cannot_be_connected_keeps_no_other_waiting_and_is_not_forgotten(server):
    web = await shop(server)
    await server.run("first", "shop", Aliases=["one"])
    fail_at(server, "connect first", Refused("Docker refuses"))
    with pytest.raises(NotNow, match="'first' can't be connected"):
        await server.call("adopt", adoption())
    await server.settle()
    assert web.endpoints["shop"]["IPAddress"] == "172.20.0.3"
    assert "'first' can't be connected" in server.status()
    server.docker.before_change = None
    await server.settle(15)
    assert (driver(server), members(server)["first"][3], await records(server)) == (
        "bridge",
        ["172.20.0.2"],
        {},
    )


@on_server
async def test_one_network_changes_at_a_time(server):
    other = NetworkDefinition(name="blog", pools=(AddressPool("172.21.0.0/27"),))
    for bridge in (BRIDGE, other):
        await server.docker.add_network(bridge.name, *bridge.prefixes)
    await asyncio.gather(*(server.call("adopt", adoption(bridge)) for bridge in (BRIDGE, other)))
    changes = [change for change in server.docker.changes if RESERVATION not in change]
    assert changes == ["remove shop", "create plait shop", "remove blog", "create plait blog"]


@on_server
async def test_a_container_that_starts_during_the_swap_is_taken_along(server):
    await shop(server)
    once_before(server, "remove shop", lambda: server.run("late", "shop", Aliases=["new"]))
    await server.call("adopt", adoption())
    assert members(server)["late"] == ("running", ("shop",), {"shop": {"Aliases": ["new"]}}, ["172.20.0.2"])


@on_server
async def test_a_container_that_is_removed_during_the_swap_is_no_obstacle(server):
    web = await shop(server)
    once_before(server, "remove shop", lambda: server.docker.stop(web, remove=True))
    await server.call("adopt", adoption())
    assert driver(server) == "plait"


@pytest.mark.parametrize("settings", [{"Aliases": ["www"]}, {"IPAMConfig": {"IPv4Address": "172.20.0.9"}}])
@on_server
async def test_a_container_that_has_joined_by_its_own_restart_gets_its_settings_back(server, settings):
    async def restart():
        await server.docker.stop(web)
        web.networks = ("shop",)
        await server.docker.start(web)

    await server.docker.add_network("shop", PREFIX)
    web = await server.run("web", "shop", **settings)
    once_before(server, "connect web", restart)
    await server.call("adopt", adoption())
    assert web.settings == {"shop": settings}


@on_server
async def test_only_a_container_whose_start_has_failed_during_the_swap_is_started(server):
    async def fail_and_stop():
        await asyncio.gather(*map(server.docker.stop, (web, db)))
        web.error = "network shop not found"

    web, db = await shop(server), await server.run("db", "shop")
    server.docker.create("broken", {}, ("shop",)).error = "no such file"
    once_before(server, "create plait shop", fail_and_stop)
    await server.call("adopt", adoption())
    assert [name for name, (state, *_) in members(server).items() if state == "running"] == ["web"]


@on_server
async def test_a_container_between_two_restarts_is_stopped_for_the_swap_and_started_again(server):
    await server.docker.stop(web := await shop(server))
    web.state = "restarting"
    await server.call("adopt", adoption())
    changes = [change for change in server.docker.changes if change.endswith("web")]
    assert changes == ["stop web", "disconnect web", "connect web", "start web"]


@on_server
async def test_the_former_id_of_a_network_exists_while_a_container_names_it(server):
    web = await shop(server)
    web.network_mode = server.docker.networks["shop"]
    await server.call("adopt", adoption())
    await server.settle()
    assert web.network_mode in server.docker.networks
    await server.docker.stop(web, remove=True)
    await undo(server)
    await server.settle()
    assert server.docker.networks.keys() == {"shop"}


@on_server
async def test_a_removed_network_is_restored_even_with_a_full_disk(server):
    await server.docker.stop(await shop(server))
    await server.call("adopt", adoption())
    before, server.disk.problem = members(server), "No space left on device"
    await server.docker.remove_network("shop")
    await server.settle(5)
    assert (driver(server), members(server)) == ("plait", before)


@on_server
async def test_a_bridge_that_a_user_has_created_in_its_place_is_reported_and_stays(server):
    await server.call("adopt", adoption(former=None))
    server.docker.create("stopped", {}, ("shop",))
    once_before(server, "create plait shop", lambda: server.docker.add_network("shop", "172.21.0.0/27"))
    await server.docker.remove_network("shop")
    await server.settle(5)
    assert driver(server) == "bridge"
    assert "'shop'" in server.status()


@on_server
async def test_a_users_network_in_an_adopted_subnet_is_reported_and_stays_whatever_its_name(server):
    await server.docker.add_network(RESERVATION, PREFIX)
    await server.call("adopt", adoption(former=None))
    await server.settle()
    assert driver(server, RESERVATION) == "bridge"
    assert PREFIX in server.status()


@on_server
async def test_the_records_of_a_lost_disk_come_back_from_the_store(server):
    await server.add_network("plain", "10.1.0.0/27")
    await server.call("adopt", adoption(former=None))
    await server.settle()
    before, server.disk.synced, server.docker.changes = await records(server), {}, []
    server.restart_agent()
    await server.settle(5)
    assert (await records(server), server.docker.changes) == (before, [])


@on_server
async def test_an_outdated_network_is_replaced_though_it_resembles_the_wanted_one(server: Server):
    await shop(server)
    await server.call("adopt", adoption())
    former, id, before = (await records(server))["shop"], server.docker.networks["shop"], members(server)
    await server.call("adopt", replace(former, swap=Swap(former=former, outdated=id)))
    assert (server.docker.networks["shop"] != id, members(server)) == (True, before)


@on_server
async def test_the_containers_of_a_changed_network_get_its_groups_and_lose_them(server: Server):
    await shop(server)
    await server.call("adopt", adoption())
    closed = await server.intent.groups.create("closed")
    for given, groups in (({"plait.groups": "closed"}, (closed.id,)), ({}, ())):
        former = (await records(server))["shop"]
        wanted = replace(former.wanted, options={"plait.network": "shop", **given})
        swap = Swap(former=former, outdated=server.docker.networks["shop"])
        await server.call("adopt", replace(former, wanted=wanted, swap=swap))
        await server.settle()
        assert [port.groups for port in await server.intent.ports.list()] == [groups]
