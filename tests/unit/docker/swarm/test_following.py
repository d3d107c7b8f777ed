"""Networks, services and labels follow the swarm, and its waits end."""

import msgspec
import pytest
from msgspec.structs import replace
from tests.unit.docker.swarm.swarms import NETWORK, Node, Swarm

from plait.docker.swarm.catalog import SERVICE_ID, Catalog, SwarmService, decode_catalogs
from plait.frontends.engines.serving import virtual_name
from plait.intent import Intent, PortSpec, audit
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model import checks
from plait.store import keys
from plait.store.api import Delete, Put

RETRY = ["POST /services/create", "DELETE /services/plait-retry"]
DISABLE, ENABLE = "POST /plugins/plait:swarm/disable", "POST /plugins/plait:swarm/enable"


async def test_services_follow_the_addresses_that_the_swarm_has_now(leader: Node, swarm: Swarm) -> None:
    services = Intent(swarm.store).services
    swarm.serve("api", "10.0.0.2", "Any")
    swarm.serve("db", "10.0.0.3", "any")
    swarm.serve("peers", "")
    await leader.follow()
    api, db = await services.list()
    assert (api.name, api.shared_names, db.shared_names) == ("api.back", ("api", "any"), ("db", "any"))
    swarm.serve("api", "10.0.0.3")
    swarm.serve("db", "10.0.0.2")
    await leader.follow()
    assert [(service.id, service.ips) for service in await services.list()] == [
        (api.id, db.ips),
        (db.id, api.ips),
    ]
    del swarm.services["db"]
    await leader.follow()
    assert [service.id for service in await services.list()] == [api.id]
    assert await audit(swarm.store) == []


async def test_an_earlier_service_gets_all_ports_and_an_operator_s_stays(leader: Node, swarm: Swarm) -> None:
    intent, ports = Intent(swarm.store), (parse_port("80"),)
    await intent.networks.create("back", subnets=("10.0.0.0/24",))
    earlier = await intent.services.create(ServiceSpec(name="api.back", network="back", ports=ports))
    own = await intent.services.create(ServiceSpec(name="www", network="back", ports=ports))
    swarm.serve("api", earlier.ips[0], "www")
    await leader.follow()
    api, www = await intent.services.list()
    assert (api.id, api.has_all_ports, api.shared_names, www) == (earlier.id, True, ("api",), own)
    swarm.networks.clear()
    await leader.follow()
    assert await intent.services.list() == [own]


async def test_the_status_names_a_service_whose_address_is_taken(leader: Node, swarm: Swarm) -> None:
    await leader.follow()
    await Intent(swarm.store).ports.create(PortSpec(network="back", name="vm", addresses=("10.0.0.2",)))
    swarm.serve("api", "10.0.0.2")
    await leader.follow()
    assert "service 'api.back' is not in force, because address 10.0.0.2" in leader.problems


async def test_a_node_holds_a_network_until_the_swarm_ends(leader: Node, worker: Node, swarm: Swarm) -> None:
    await leader.follow()
    await worker.follow()
    await worker.call("NetworkDriver.DeleteNetwork", NetworkID=NETWORK)
    assert await worker.plugin.parts.networks.find(NETWORK)
    leader.id = ""
    await leader.follow(60)
    await worker.follow(60)
    assert await Intent(swarm.store).networks.list() == []
    assert not (await swarm.store.snapshot(keys.SWARM_CATALOGS)).items


async def test_a_swarm_outlasts_the_last_answer_of_its_stopping_manager(
    leader: Node, worker: Node, swarm: Swarm
) -> None:
    await leader.follow()
    leader.stops_during_info = True
    with pytest.raises(FileNotFoundError):
        await leader.follow(60)
    await worker.follow(60)
    assert (await swarm.store.snapshot(keys.SWARM_CATALOGS)).items
    assert [network.name for network in await Intent(swarm.store).networks.list()] == ["back"]


async def test_labels_need_no_store_and_are_unknown_for_a_new_service(
    leader: Node, worker: Node, swarm: Swarm
) -> None:
    swarm.serve("api", "10.0.0.2", labels={"plait.groups": "shops", "Plait-Group": "x", "tier": "1"})
    swarm.serve("db", "", "sql.shop")
    await leader.follow()
    await worker.follow()
    catalogs = worker.plugin.parts.swarm.catalogs
    assert await catalogs.labels_of({SERVICE_ID: "new"}) is None
    worker.lose_store()
    assert await catalogs.labels_of({SERVICE_ID: "api"}) == {"plait.groups": "shops", "Plait-Group": "x"}
    assert await catalogs.labels_of({SERVICE_ID: "db"}) == await catalogs.labels_of({}) == {}
    assert await catalogs.labels_of({SERVICE_ID: "new"}) is None
    assert catalogs.task_names({SERVICE_ID: "db"}, NETWORK) == ["db", "sql.shop", "tasks.sql.shop"]


async def test_the_labels_are_also_stored_where_0_5_reads_them(leader: Node, swarm: Swarm) -> None:
    swarm.serve("api", "10.0.0.2", labels={"plait.groups": "shops"})
    await leader.follow()
    (item,) = (await swarm.store.get([keys.service_labels("s1")])).items.values()
    assert item.value == b'{"api":{"plait.groups":"shops"}}'


async def test_a_task_gets_its_labels_from_the_store_while_the_replica_lags(
    leader: Node, swarm: Swarm
) -> None:
    service = SwarmService(name="api", labels={"plait.groups": "shops"})
    catalog = msgspec.json.encode(Catalog(id="s2", services={"api": service}))
    await swarm.store.commit((), [Put(keys.swarm_catalog("s2"), catalog)])
    catalogs = leader.plugin.parts.swarm.catalogs
    assert "s2" not in catalogs.by_id
    assert await catalogs.labels_of({SERVICE_ID: "api"}) == service.labels


@pytest.mark.parametrize("has_driver", [True, False])
async def test_a_waiting_task_is_named_and_the_swarm_tries_again(
    leader: Node, swarm: Swarm, has_driver
) -> None:
    swarm.serve("api", "10.0.0.2")
    swarm.add_task("api", "new")
    await leader.follow(0)
    assert (leader.orders, leader.problems) == ([], "")
    await leader.follow(5)
    await leader.follow(6)
    assert leader.orders == RETRY
    assert "no address for task api.1" in leader.problems
    if has_driver:
        await leader.request("nonsense")
    await leader.follow(20)
    assert leader.orders[2:] == (RETRY if has_driver else [DISABLE, ENABLE, *RETRY])
    assert ("'nonsense'" in leader.problems) == has_driver
    swarm.tasks.clear()
    await leader.follow(21)
    assert leader.problems == ""


async def test_each_reason_of_the_last_round_is_reported(leader: Node, swarm: Swarm) -> None:
    swarm.serve("api", "10.0.0.2")
    swarm.add_task("api", "new")
    await leader.follow(0)
    for address in ("first", "second"):
        await leader.request(address)
    await leader.follow(5)
    assert "'first'" in leader.problems
    assert "'second'" in leader.problems
    await leader.request("second")
    await leader.follow(6)
    assert "'first'" not in leader.problems


async def test_a_task_without_a_prepared_node_is_named(leader: Node, swarm: Swarm) -> None:
    swarm.serve("api", "10.0.0.2")
    swarm.add_task("api", "pending", error="no suitable node (missing plugin on 1 node)")
    await leader.follow()
    assert "task api.1: run 'plait docker swarm'" in leader.problems


async def test_a_plugin_that_docker_has_disabled_is_enabled_without_the_store(leader: Node) -> None:
    await leader.follow()
    leader.lose_store()
    leader.is_enabled = False
    await leader.follow()
    assert leader.orders == [ENABLE]


async def test_a_swarm_on_overlays_is_left_alone(leader: Node, swarm: Swarm) -> None:
    swarm.networks[0]["Driver"], leader.is_enabled = "overlay", False
    swarm.serve("api", "10.0.0.2")
    swarm.add_task("api", "new")
    for now in (0, 100):
        await leader.follow(now)
    assert (leader.orders, leader.problems, (await swarm.store.snapshot("")).items) == ([], "", {})


async def test_an_overlay_that_cannot_be_allocated_is_left_alone_after_a_few_attempts(
    leader: Node, swarm: Swarm
) -> None:
    swarm.networks[0]["Driver"] = ""
    for now in range(0, 1000, 100):
        await leader.follow(now)
    assert (leader.orders.count(RETRY[0]), leader.problems) == (3, "")


@pytest.mark.parametrize("loss", ["catalog", "plugin", "name"])
async def test_a_service_outlasts_a_loss(leader: Node, worker: Node, swarm: Swarm, loss: str) -> None:
    intent = Intent(swarm.store)
    swarm.serve("api", "10.0.0.2")
    await leader.follow()
    await worker.follow()
    (before,) = await intent.services.list()
    if loss == "catalog":
        await swarm.store.commit((), [Delete(keys.swarm_catalog("s1"))])
    elif loss == "name":
        await intent.networks.set("back", name="renamed")
    leader.has_plugin = loss != "plugin"
    for node in (worker, leader, worker):
        await node.follow(60)
    (after,) = await intent.services.list()
    assert (after.id, after.name) == (before.id, "api.renamed" if loss == "name" else "api.back")
    assert ("lack the plugin for network s_back" in leader.problems) == (loss == "plugin")


async def test_changed_labels_are_stored_before_an_address_is_given_or_else_reported(
    leader: Node, swarm: Swarm
) -> None:
    await leader.follow()
    swarm.serve("api", "10.0.0.2", labels={"plait.groups": "one"})
    await leader.request()
    assert await leader.plugin.parts.swarm.catalogs.labels_of({SERVICE_ID: "api"}) == {"plait.groups": "one"}
    leader.lose_store()
    swarm.serve("api", "10.0.0.2", labels={"plait.groups": "other"})
    for now in (0, 5):
        await leader.follow(now)
    assert "labels of the swarm's api are not in force" in leader.problems


def test_services_of_any_names_have_names_of_their_own() -> None:
    long = [virtual_name("s" * length, "n" * 63) for length in range(1, 64)]
    assert [checks.domain(checks.name(name, "service")) for name in long] == long
    assert len(set(long)) == 63


async def test_a_slow_manager_does_not_replace_a_newer_catalog(leader: Node, swarm: Swarm) -> None:
    key, writer = keys.swarm_catalog("s1"), leader.plugin.parts.swarm._writer
    await leader.follow()
    read = (await swarm.store.get([key])).items
    outdated = replace(decode_catalogs([read[key].value])["s1"], managers=("h1", "h3"))
    swarm.serve("api", "10.0.0.2", labels={"plait.groups": "closed"})
    await leader.follow()
    newer = (await swarm.store.get([key])).items
    assert not await writer._replace_catalog(read, outdated)
    assert (await swarm.store.get([key])).items == newer
    assert await writer._replace_catalog(newer, outdated)
