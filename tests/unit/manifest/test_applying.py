"""The objects and fields that stay, the changes that need more than one intent, and other writers."""

import pytest
from msgspec.structs import replace
from tests.unit.manifest.stores import apply, export, project, revision
from tests.unit.manifest.verdicts import disturbed_by
from tests.unit.manifest.worlds import Document

from plait.intent import Intent, PortSpec, audit
from plait.intent.closing import closed_group
from plait.intent.domain_groups import destination, groups_for
from plait.intent.external.publishing import PortNumber
from plait.manifest.applying import Disturbing
from plait.manifest.plan import commits
from plait.manifest.plan.desired import UNLISTED
from plait.model.checks import Invalid
from plait.model.security.policy import Direction

SHOP = """
networks:
  web: {subnets: [10.0.0.0/24]}
  out: {physical: office, subnets: [192.0.2.0/24]}
routers:
  edge: {interfaces: [web], gateway: out}
groups:
  web: {rules: [{protocol: tcp, port: 80}]}
ports:
  a: {network: web, groups: [web]}
  b: {network: web}
services:
  shop: {network: web, ports: [80], backends: [a, b]}
floating:
  door: {network: out, port: a}
published:
  - {number: 22, port: b, network: out}
  - {number: 80, service: shop, network: out}
"""


async def changes(intent: Intent, file: str, **pruning: bool) -> list[str]:
    report = await apply(intent, file, **pruning)
    assert report["commits"] == bool(report["changes"])
    assert await audit(intent.store) == []
    assert (await apply(intent, file, **pruning))["changes"] == []
    return [f"{each['action']} {each['kind']} {each['name']}" for each in report["changes"]]


async def test_objects_and_fields_that_a_file_leaves_out_stay_until_it_prunes() -> None:
    intent = await project(SHOP)
    await apply(Intent(intent.store, project="blue"), "networks: {web: {}}")
    await intent.networks.create("other")
    port = await intent.ports.set("b", title="By hand", host="h1")
    assert await changes(intent, SHOP) == []
    assert await changes(intent, SHOP, prune=True) == ["delete network other", "update port b"]
    pruned = await intent.ports.get("b")
    assert (pruned.title, pruned.host, pruned.mac, pruned.ips) == ("", "h1", port.mac, port.ips)
    assert list((await export(Intent(intent.store, project="blue")))["networks"]) == ["web"]


async def test_a_gateway_changes_in_place_when_its_hosts_change() -> None:
    intent = await project(SHOP)
    file = "routers: {edge: {gateway: {network: out, via-hosts: [%s]}}}"
    await apply(intent, file % "h1, h2")
    before = (await intent.routers.get("edge")).gateway
    (change,) = (await apply(intent, file % "h1"))["changes"]
    assert not change.get("is_replaced")
    assert (await intent.routers.get("edge")).gateway == replace(before, hosts=("h1",))


async def test_items_that_a_list_lacks_stay_and_are_reported() -> None:
    intent = await project(SHOP)
    await intent.routes.add("edge", "172.16.0.0/12", next_hops=["10.0.0.9"])
    await intent.ports.create(PortSpec(name="box", network="web", host="h1", device="p12ab-0123abcde"))
    await intent.backends.add("shop", "box")
    file = """
        networks: {web: {subnets: []}}
        routers: {edge: {interfaces: [], routes: [], gateway: null}}
        groups: {web: {rules: []}}
        services: {shop: {network: web, ports: [80], backends: [a]}}
    """
    report = await apply(intent, file)
    assert report["changes"] == []
    unlisted = sorted(each["kind"] for each in report["kept"] if each["reason"] == UNLISTED)
    assert unlisted == ["backend", "gateway", "interface", "route", "rule", "subnet"]
    assert [each["name"] for each in report["kept"] if "--prune" not in each["reason"]] == ["box"]


async def test_a_list_that_a_file_gives_is_complete_when_lists_are_pruned() -> None:
    intent = await project(SHOP)
    assert await changes(intent, "groups: {web: {}}", lists=True) == []
    assert await changes(intent, SHOP.replace("port: 80", "port: 443"), lists=True) == [
        "create rule (ingress allow tcp port=443)",
        "delete rule (ingress allow tcp port=80)",
    ]


async def test_pruning_keeps_what_a_file_refers_to() -> None:
    intent = await project(SHOP)
    await apply(intent, "ports: {a: {network: web, groups: [web]}}", prune=True)
    left = await export(intent)
    assert {section: list(names) for section, names in left.items()} == {
        "networks": ["web"],
        "groups": ["web"],
        "ports": ["a"],
    }
    assert left["groups"]["web"]["rules"]


async def test_pruning_keeps_containers_and_all_that_they_use_but_no_door_of_a_file() -> None:
    intent = await project(SHOP)
    await intent.ports.create(
        PortSpec(name="box", network="web", host="h1", device="p12ab-0123abcde", groups=("web",))
    )
    await intent.backends.add("shop", "box")
    await intent.published.publish(PortNumber(81, 80), network="out", service="shop")
    await intent.published.publish(PortNumber(82), network="out", port="box", host="h1")
    await closed_group(intent)
    assert await changes(intent, SHOP, prune=True) == []
    assert "box" not in str(await export(intent))
    assert "delete published port 80/tcp on out" in await changes(intent, "{}", prune=True)
    assert [each.number for each in await intent.published.list()] == [81, 82]
    left = await export(intent)
    assert left["routers"]["edge"].keys() >= {"interfaces", "gateway"}
    assert list(left["groups"]) == ["plait-closed", "web"]


async def test_pruning_keeps_the_group_of_a_label_with_domains_while_its_container_is_stopped() -> None:
    intent = await project(SHOP)
    await groups_for(intent, [destination("*.example.com:443")])
    assert await changes(intent, SHOP, prune=True) == []


async def test_pruning_keeps_the_objects_of_neutron() -> None:
    id = "3f2b8c1e-5d47-4a90-b6e3-0c9d7a41f85"
    intent = await project(f"""
        networks: {{{id}0: {{subnets: [10.0.0.0/24]}}}}
        routers: {{{id}1: {{interfaces: [{id}0]}}}}
        ports: {{{id}2: {{network: {id}0}}}}
        groups: {{plait-log-all: {{}}}}
    """)
    assert await changes(intent, "{}", prune=True) == []


async def test_plait_chooses_no_value_that_a_later_object_asks_for() -> None:
    intent = await project("""
        networks: {web: {subnets: [10.0.0.0/29]}}
        routers: {edge: {vni: 4096}}
        ports: {a: {network: web}}
        services: {shop: {network: web, ports: [80], address: 10.0.0.2}}
    """)
    assert (await intent.services.get("shop")).ips == ("10.0.0.2",)


async def test_ports_swap_addresses_and_keep_their_ids() -> None:
    intent = await project(SHOP)
    a, b = await intent.ports.list()
    await changes(
        intent,
        SHOP.replace("a: {", f"a: {{address: {b.ips[0]}, ").replace(
            "  b: {", f"  b: {{address: {a.ips[0]}, "
        ),
    )
    assert [(each.id, each.mac, each.ips) for each in await intent.ports.list()] == [
        (a.id, a.mac, b.ips),
        (b.id, b.mac, a.ips),
    ]
    assert (await intent.floating.get("door")).inside == b.ips[0]


async def test_everything_follows_a_subnet_that_is_replaced() -> None:
    intent = await project(SHOP)
    door = await intent.floating.get("door")
    await changes(intent, SHOP.replace("10.0.0.0", "10.9.0.0"), lists=True)
    assert "10.0.0." not in str(await export(intent))
    assert (await intent.floating.get("door")).address == door.address


async def test_a_router_that_the_file_leaves_out_follows_the_gateway_with_its_routes() -> None:
    intent = await project(SHOP)
    await intent.routes.add("edge", "172.16.0.0/12", next_hops=["10.0.0.9"])
    await changes(intent, "networks: {web: {subnets: [{prefix: 10.0.0.0/24, gateway: 10.0.0.254}]}}")
    state = await intent.routers.state("edge")
    assert (state.interfaces[0].address, len(state.router.routes)) == ("10.0.0.254", 1)


async def test_a_connection_gains_rules_when_its_group_closes() -> None:
    file = "groups: {a: {egress: allow}, b: {}}\nconnections: [connect: [a, b]]"
    intent = await project(file)
    await changes(intent, file.replace("allow", "deny"))
    assert Direction.EGRESS in {each.direction for each in await intent.rules.list("a")}


@pytest.mark.parametrize(
    ("file", "says"),
    [
        ("networks: {web: {vni: 7}}", "networks.web.vni: VNI 4096 can't become 7"),
        (
            "networks: {web: {subnets: []}}",
            "networks.web.subnets: subnet 10.0.0.0/24 of web can't be deleted",
        ),
        (
            "services: {shop: {network: web, ports: [81]}}",
            "80/tcp on out is not in the files, and can't stay",
        ),
    ],
)
async def test_a_change_that_would_break_other_objects_is_refused(file: str, says: str) -> None:
    intent = await project(SHOP)
    before = await revision(intent)
    with pytest.raises(Invalid, match=says):
        await apply(intent, file + "\ngroups: {new: {}}", lists=True)
    assert await revision(intent) == before


def members(groups: Document) -> Document:
    ports = {f"p{index}": {"network": "web", "groups": list(groups)} for index in range(8)}
    return {"networks": {"web": {"subnets": ["10.0.0.0/24"]}}, "groups": groups, "ports": ports}


def allowing(first: int) -> Document:
    return {
        "isolated": True,
        "rules": [{"protocol": "tcp", "port": f"{first + each}-80"} for each in range(8)],
    }


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"old": {}}, {"new": {}}),
        ({"a": allowing(30)}, {"a": allowing(40)}),
        ({}, {"a": {"ingress": "allow"}}),
        ({"a": {"ingress": "allow"}}, {"a": allowing(30)}),
    ],
)
async def test_a_change_of_several_commits_finds_a_safe_order(
    before: Document, after: Document, monkeypatch: pytest.MonkeyPatch
) -> None:
    intent = await project(members(before))
    monkeypatch.setattr(commits, "MAX_COMMIT_OPS", 10)
    made, wrong = await disturbed_by(intent, members(after))
    assert made > 1
    assert wrong == set()


@pytest.mark.parametrize(
    ("before", "after", "verb"),
    [
        ({}, {"a": {}}, "cut"),
        ({"a": {"isolated": True}}, {"b": {"ingress": "allow", "egress": "deny", "stateful": False}}, "open"),
    ],
)
async def test_a_change_without_a_safe_order_needs_force(
    before: Document, after: Document, verb: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    intent = await project(members(before))
    monkeypatch.setattr(commits, "MAX_COMMIT_OPS", 10)
    with pytest.raises(Disturbing, match=rf"p\d -> p\d \(any protocol\) is {verb}"):
        await apply(intent, members(after), prune=True)
    _, wrong = await disturbed_by(intent, members(after), force=True)
    assert {each.partition(":")[0] for each in wrong} == {verb}


@pytest.mark.parametrize("turn", [0, 1])
async def test_an_address_that_another_writer_takes_meanwhile_is_chosen_anew(turn: int) -> None:
    intent = await project("networks: {web: {subnets: [10.0.0.0/24]}}")
    turns = iter(range(99))

    async def rival() -> None:
        if next(turns) == turn:
            await intent.ports.create(PortSpec(network="web"))

    intent.store.before_commit = rival
    report = await apply(intent, {"ports": {f"p{index}": {"network": "web"} for index in range(40)}})
    assert len(report["changes"]) == 40
    assert len({each.ips for each in await intent.ports.list()}) == 41
    assert await audit(intent.store) == []


@pytest.mark.parametrize("others", [0, 80])
async def test_a_group_that_a_container_enters_meanwhile_is_not_pruned(others: int) -> None:
    """With many other groups, the commit that would delete it is not the first."""
    intent = await project("networks: {web: {}}\ngroups: {old: {}}")
    specs = [PortSpec(network="web", host="h1", device="p12ab-0123abcde", groups=("old",))]

    async def rival() -> None:
        while specs:
            await intent.ports.create(specs.pop())

    intent.store.before_commit = rival
    await apply(
        intent, {"networks": {"web": {}}, "groups": {f"g{each}": {} for each in range(others)}}, prune=True
    )
    assert await intent.groups.members("old")
    assert await audit(intent.store) == []
