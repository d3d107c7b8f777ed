"""A container's name, or its service of Compose, means all its ports in every command."""

import asyncio

import pytest
from msgspec.structs import replace

from plait.features.observe.inquiry import selector
from plait.intent import Intent, PortSpec
from plait.model.codec import decode, encode
from plait.model.entities import SAFE_DEFAULTS, LiveHost, Port
from plait.store import keys
from plait.store.api import Put
from plait.store.open import open_store

from .living import say_up
from .test_why_services_and_outside import CLIENT, world

__all__ = ["world"]

API, API_IN_FRONT = "shop-api-1", "docker-shop-api-1-h1-web"
NAMES = pytest.mark.parametrize("api", [API, "shop/api", f"container:{API}", f"{API}@h1"])


def on_store(plait, work):
    async def run():
        store = open_store(plait.url)
        try:
            return await work(store)
        finally:
            await store.close()

    return asyncio.run(run())


def start(plait, name: str, workload: str, *networks: str, host: str = "h1", sandbox: str = "") -> None:
    """Store a container's ports as its agent does: the first port gets the name, if that is free."""
    for network in networks:
        taken = ports(plait)
        spec = PortSpec(
            name=f"docker-{name}-{host}-{network}" if name in taken else name,
            network=network,
            host=host,
            device=f"eth{len(taken)}",
            namespace=f"/run/netns/{sandbox or name}",
            aliases=(name, workload.rpartition("/")[2]),
            workload=workload,
        )
        on_store(plait, lambda store, spec=spec: Intent(store).ports.create(spec))
        say_up(plait, spec.name)


def ask(plait, line: str):
    answer = plait(*line.split(), "-o", "json")
    assert answer.out, answer.err
    return answer.json


def ports(plait) -> dict[str, dict]:
    return {each["name"]: each for each in ask(plait, "port list")}


def having(plait, field: str, value) -> set[str]:
    return {name for name, each in ports(plait).items() if each[field] == value}


@pytest.fixture
def shop(world):
    """The network `web` has egress, and `inner` is internal. The port called shop-api-1 is in `inner`."""
    for name in ("h1", "h2"):
        host = decode(LiveHost, world.stored()[keys.host(name)].value)
        world.put(
            Put(
                keys.host(name),
                encode(replace(host, abilities=(*host.abilities, SAFE_DEFAULTS))),
            )
        )
    ask(world, "network create inner --internal --subnet 10.9.0.0/24")
    start(world, "shop-web-1", "shop/web", "web")
    start(world, API, "shop/api", "inner", "web")
    start(world, "shop-sql-1", "shop/sql", "inner")
    return world


@NAMES
@pytest.mark.ci
def test_questions_use_the_port_in_the_network_of_the_other_end(shop, api: str) -> None:
    for ends, sender, receiver in (
        (f"shop/web {api}:8000", "shop-web-1", API_IN_FRONT),
        (f"{api} shop-web-1", API_IN_FRONT, "shop-web-1"),
        (f"{api} sql", API, "shop-sql-1"),
        (f"{api} {ports(shop)['shop-sql-1']['addresses'][0]}", API, None),
        (f"{api} pay.example.net:443", API_IN_FRONT, None),
    ):
        answer = ask(shop, f"why {ends}")
        assert (answer["reason"], answer["from"], answer["to"]) == (None, sender, receiver)
    assert "shop-web-1 to shop-api-1" in shop.ok("trace", "shop/web", api).out
    assert {"shop-web-1", "shop-sql-1"} <= set(shop.ok("who", api, "-q").out.split())
    assert len(on_store(shop, lambda store: selector(store, "default", [api])).ports) == 2


@pytest.mark.ci
def test_why_resolves_an_alias_as_the_container_does(shop) -> None:
    start(shop, "client", "shop/client", "inner", "web", sandbox="0123456789ab")
    start(shop, "wiki-sql-1", "wiki/sql", "web", host="h2")
    for name, receiver in (
        ("sql", "wiki"),
        ("tasks.sql", "wiki"),
        ("sql.inner", "shop"),
        ("sql.h1.plait.internal", "shop"),
        ("sql.h2.plait.internal", "wiki"),
    ):
        assert ask(shop, f"why client {name}")["to"] == f"{receiver}-sql-1", name
    assert "no such name" in shop("why", "client", "sql.h3.plait.internal").err


def test_an_id_means_one_port(shop) -> None:
    for ref in (ports(shop)[API]["id"], f"port:{API}"):
        assert not ask(shop, f"why shop-web-1 {ref}")["passes"]
        assert shop.ok("who", ref).out.startswith("1 sender may reach shop-api-1 in network inner\n")
        ask(shop, f"port set {ref} --disabled")
        assert having(shop, "enabled", False) == {API}


@NAMES
@pytest.mark.ci
def test_changes_apply_to_all_ports(shop, api: str) -> None:
    both = {API, API_IN_FRONT}
    assert having(shop, "container", API) == both
    ask(shop, "group create vault --isolated")
    ask(shop, f"group member add vault {api}")
    assert having(shop, "groups", ["vault"]) == both
    assert ask(shop, "group show vault")["member_containers"] == [API]
    assert shop.ok("who", api).out == f"nobody may reach {api}\n"
    ask(shop, f"group member remove vault {api}")
    assert not having(shop, "groups", ["vault"])
    ask(shop, f"qos set port {api} --dscp 10")
    assert both.isdisjoint(having(shop, "qos", None))
    assert set(ask(shop, f"mirror create watch --port {api} --to shop/sql")["ports"]) == both
    ask(shop, f"port set {api} --disabled")
    assert having(shop, "enabled", False) == both


@pytest.mark.ci
def test_a_container_that_is_open_in_one_shared_network_is_reachable(shop) -> None:
    start(shop, "worker", "worker", "inner", "web")
    ask(shop, "group create vault --isolated")
    ask(shop, f"group member add vault port:{API}")
    answer = ask(shop, f"why worker {API}")
    assert (answer["passes"], answer["to"], answer["to_container"]) == (True, API_IN_FRONT, API)
    assert answer["notes"][-1].startswith("not from worker in network 'inner' to shop-api-1, because")
    assert not ask(shop, f"why worker {API} --to-address {ports(shop)[API]['addresses'][0]}")["passes"]


@pytest.mark.ci
def test_a_name_means_the_containers_of_all_hosts_but_not_of_other_projects(shop) -> None:
    start(shop, API, "shop/api", "web", host="h2")
    start(shop, "shop-api-2", "shop/api", "web", host="h2")
    counts = [len(ask(shop, f"who {each}")["ports"]) for each in (f"{API}@h2", API, "shop/api")]
    assert counts == [1, 3, 4]
    assert "there is no container 'shop/api' in project 'other'" in shop("-p", "other", "who", "shop/api").err


def test_another_port_keeps_its_name_to_itself(shop) -> None:
    start(shop, "a", "a", "inner", "web")
    assert [each["container"] for each in ask(shop, "who a")["ports"]] == [None]
    assert [each["container"] for each in ask(shop, "who container:a")["ports"]] == ["a", "a"]


def test_disconnect_cuts_containers_in_all_networks(shop, tmp_path, refused) -> None:
    ask(shop, f"disconnect shop/web {API}")
    assert not ask(shop, f"why shop-web-1 {API_IN_FRONT}")["passes"]
    listed = ask(shop, "connections")
    assert [(each["one"], each["other"]) for each in listed] == [(API, "shop/web")]
    refused("disconnect", "shop-web-1", "shop/api", "--forget", says="applies to more than these two")
    ask(shop, "disconnect shop/web shop/api --forget")
    assert not ask(shop, "connections")
    file = tmp_path / "rules.yaml"
    file.write_text(
        f"connections: [{{disconnect: [shop/web, {API}]}}]\n"
        f"expect: [{{from: [shop/web], never: ['container:{API}']}}]"
    )
    assert shop("apply", "-f", str(file)).code == 0
    assert ask(shop, "connections") == listed
    refused("connect", API, "shop/api", says="are the same container")
    refused("connect", API, "shop/apy", says="there is no container 'shop/apy'")


def test_services_and_outside_addresses_get_the_port_that_they_can_reach(shop) -> None:
    ask(shop, "service create orders --network web --port 80")
    for verb, name in (("add", API), ("drain", "shop/api"), ("remove", API)):
        assert [each["port"] for each in ask(shop, f"backend {verb} orders {name}")] == [API_IN_FRONT]
    assert ask(shop, "publish shop/api 8123:80 --network wan")["port"] == API_IN_FRONT
    assert ask(shop, f"floating create --network wan --port {API}")["container"] == API
    assert ask(shop, f"why --from-outside {CLIENT} {API}")["to"] == API_IN_FRONT


def test_commands_for_one_port_never_guess(shop, refused) -> None:
    refused("port", "set", "shop/api", "--title", "API", says="name one of them")
    assert ask(shop, f"port show {API}")["other_ports"] == [ports(shop)[API_IN_FRONT]["id"]]
    assert "name its service, shop/api" in shop("group", "create", "g", "--container", API).err
    assert f"'plait port delete container:{API}'" in shop("port", "delete", API).err
    assert [each["name"] for each in ask(shop, f"port delete container:{API}")] == [API_IN_FRONT]


@pytest.mark.parametrize(
    ("name", "aliases", "workload", "container"),
    [
        ("docker-ef68654cdc9d", ("shop-api-1", "api"), "shop/api", "shop-api-1"),
        ("0123456789ab", ("0123456789ab",), "web", "web"),
        ("0123456789ab", ("0123456789ab",), "shop/api", "0123456789ab"),
        ("web.1.x7", ("web.1.x7",), "web", "web.1.x7"),
        ("web-0a1b2c", ("web",), None, "web"),
        ("plugged", ("plugged",), None, None),
        ("docker-ef68654cdc9d", (), None, None),
    ],
)
def test_a_containers_name_follows_from_each_engines_port(name, aliases, workload, container) -> None:
    place = {"id": "p", "network": "n", "mac": "02:00:00:00:00:01", "namespace": "/run/netns/x"}
    assert Port(name=name, aliases=aliases, workload=workload, **place).container_name == container


def test_an_export_names_the_containers_whose_restrictions_it_lacks(shop) -> None:
    ask(shop, "disconnect shop/web shop/sql")
    assert not shop("export").err
    ask(shop, "port set shop/api --disabled")
    assert "lacks the restrictions of 1 container (shop/api)" in shop("export").err
