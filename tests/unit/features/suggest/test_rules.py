"""A recording becomes rules that pass it and nothing else; expectations and replays judge them."""

import msgspec
import pytest
from tests.unit.manifest.stores import apply, project, revision

from plait.features.suggest import recording as limits
from plait.features.suggest.edges import Edge, Kind, Member, Node, members_of, node_of
from plait.features.suggest.recording import EPHEMERAL, Connection, Endpoint, Recording, merged
from plait.features.suggest.replay import replay
from plait.features.suggest.rules import Suggestion
from plait.intent import Intent, PortSpec
from plait.manifest.applying import Applier, Unexpected, validate
from plait.manifest.text.reading import read
from plait.model.checks import Invalid
from plait.model.entities import Port

WEB, DB, VISITOR = (Node(Kind.CONTAINER, f"shop/{each}") for each in ("web", "db", "visitor"))
NET, DEVICE = {"networks": {"net": {"subnets": ["10.0.0.0/24"]}}}, "p0000-000000001"
EXPECT = """
expect:
  - {from: shop/web, reaches: ["shop/db:5432"], never: ["shop/db:22", "other.example:443"]}
  - {from: shop/visitor, never: [shop/db, shop/web, internet]}
"""


def seen(source: Node, destination: Node, port: int, *addresses: str) -> Connection:
    return Connection(Edge(source, destination, "tcp", (port, port)), 4, 1, 5, addresses)


def recording(*connections: Connection) -> Recording:
    endpoints = [Endpoint(Member(node=each), "net") for each in (WEB, DB, VISITOR)]
    return Recording(project="default", began=0, ended=9, endpoints=endpoints, connections=list(connections))


SHOP = recording(
    seen(WEB, DB, 5432),
    seen(WEB, Node(Kind.DOMAIN, "api.example.com"), 443, "203.0.113.1"),
    seen(Node(Kind.ADDRESS, "203.0.113.9"), WEB, 80, "203.0.113.9"),
)
RULES = "\n".join(Suggestion(SHOP).lines())


async def test_suggested_rules_meet_expectations_without_a_store() -> None:
    wrong = "  - {from: shop/web, never: internet}\n  - {from: internet, never: shop/web}"
    report = await validate(read([("rules.yaml", RULES + EXPECT + wrong)], "default"), "default")
    assert [bool(each["failure"]) for each in report["expectations"]] == [False] * 6 + [True] * 2


async def test_running_containers_join_and_leave_groups_and_a_failed_expectation_changes_nothing() -> None:
    intent = await project({"networks": {"net": {"subnets": ["10.0.0.0/24"]}}})
    for name in ("web", "db"):
        await intent.ports.create(PortSpec(network="net", name=name, workload=f"shop/{name}"))
    before = await revision(intent)
    with pytest.raises(Unexpected, match="shop/web reaches shop/db:5432"):
        await apply(intent, RULES.replace("port: 5432", "port: 5433") + EXPECT, force=True)
    assert await revision(intent) == before
    await apply(intent, RULES + EXPECT)
    assert list((await intent.groups.members("shop-db")).values()) == ["db"]
    await apply(intent, {"groups": {"shop-db": {"containers": []}}}, name="open.yaml")
    assert await intent.groups.members("shop-db") == {}


@pytest.mark.parametrize(("port", "cut"), [(5432, []), (5433, ["shop/db"])])
async def test_a_replay_names_the_connections_that_rules_cut(port: int, cut: list[str]) -> None:
    statements = read([("rules.yaml", RULES.replace("port: 5432", f"port: {port}"))], "default")
    plan = await Applier(await project(), statements).plan()
    assert [each["destination"] for each in replay([SHOP], plan.before, plan.after())[0]] == cut


async def test_a_lookup_without_a_connection_is_allowed_and_replayed() -> None:
    whole = msgspec.structs.replace(SHOP, lookups=[(WEB, name := "_db._tcp.example.com")])
    for rules, cut in ((RULES, [name]), ("\n".join(Suggestion(whole).lines()), [])):
        plan = await Applier(await project(), read([("rules.yaml", rules)], "default")).plan()
        assert [each["destination"] for each in replay([whole], plan.before, plan.after())[0]] == cut


def test_a_group_without_a_domain_lists_its_lookups_unless_it_stays_open() -> None:
    whole = msgspec.structs.replace(SHOP, lookups=[(DB, "backup.corp.example"), (VISITOR, "a.example")])
    whole.endpoints = [msgspec.structs.replace(e, can_close=e.member.node != VISITOR) for e in SHOP.endpoints]
    groups = Suggestion(whole).document["groups"]
    assert groups["shop-db"]["lookups"] == ["backup.corp.example"]
    assert "lookups" not in groups["shop-visitor"]


def test_only_the_chosen_compose_project_is_closed() -> None:
    peer, idle = (Node(Kind.CONTAINER, name) for name in ("blog/web", "wiki/web"))
    whole = recording(seen(peer, DB, 5432))
    whole.endpoints += (Endpoint(Member(node=node), "net") for node in (peer, idle))
    groups = Suggestion(whole, ["shop"]).document["groups"]
    assert (groups["shop-db"]["ingress"], groups["blog-web"]["ingress"]) == ("deny", "allow")
    assert "wiki-web" not in groups
    with pytest.raises(Invalid, match="no Compose project 'shp': it has blog, shop, wiki"):
        Suggestion(whole, ["shp"])


SITES = """
networks: {net: {subnets: [10.0.0.0/24]}}
groups: {app: {isolated: true, rules: [{protocol: tcp, port: %d, group: plait-proxy}]}, plait-proxy: {}}
ports: {app-1: {network: net, groups: [app]}}
services: {web: {network: net, ports: ["80:8080"], backends: [app-1]}}
http: {shop.example.com: web, shop.example.com/admin: {service: web, allow: [192.0.2.0/24]}}
expect:
  - {from: internet, reaches: ["shop.example.com:443", "shop.example.com:22", "shop.example.com/admin:443"]}
  - {from: 192.0.2.7, never: shop.example.com/admin}
  - {from: 198.51.100.7, never: [shop.example.com/admin, app, "app:22"]}
"""


@pytest.mark.parametrize("port", [8080, 80])
async def test_expectations_follow_visitors_through_the_proxy(port: int) -> None:
    report, is_open = await validate(read([("net.yaml", SITES % port)], "default"), "default"), port == 8080
    assert [not each["failure"] for each in report["expectations"]] == [is_open] + [False] * 3 + [True] * 3
    warnings = [text.rpartition(": ")[2] for text in report["warnings"] if "through" in text]
    assert warnings == ["198.51.100.7 reaches app through the site shop.example.com"] * is_open


async def filtered_container() -> Intent:
    intent = await project(NET)
    await intent.ports.create(
        PortSpec(network="net", name="db", host="h1", device=DEVICE, workload="shop/db")
    )
    await apply(intent, {"groups": {"old": {"containers": ["shop/db"]}}})
    return intent


async def test_pruning_keeps_a_containers_group_unless_the_files_name_it_in_another() -> None:
    intent = await filtered_container()
    report = await apply(intent, NET, prune=True)
    assert "old" in [each["name"] for each in report["kept"]]
    assert list((await intent.groups.members("old")).values()) == ["db"]
    await apply(intent, NET | {"groups": {"new": {"containers": ["shop/db"]}}}, prune=True)
    assert [each.name for each in await intent.groups.list()] == ["new"]


async def test_pruning_refuses_to_reset_the_containers_of_a_group() -> None:
    intent = await filtered_container()
    await apply(intent, NET | {"groups": {"old": {"egress": "deny"}}})
    with pytest.raises(Invalid, match=r"shop/db.* out of group"):
        await apply(intent, NET | {"groups": {"old": {"egress": "deny"}}}, prune=True)
    await apply(intent, NET | {"groups": {"old": {"containers": []}}}, prune=True)
    assert await intent.groups.members("old") == {}


def test_a_deleted_port_is_not_created_again_and_a_stopped_container_is_closed() -> None:
    used, idle, staying = (Node(Kind.PORT, each) for each in ("used", "idle", "staying"))
    first, last = recording(seen(used, DB, 5432)), Recording(project="default", began=9, ended=10)
    first.endpoints += (Endpoint(Member(node=each), "net") for each in (used, idle, staying))
    last.endpoints = first.endpoints[-1:]
    document = Suggestion(merged([last, first])).document
    assert list(document["ports"]) == ["staying"]
    assert list(document["groups"]) == ["shop-db", "shop-visitor", "shop-web", "staying", "used"]


def test_rules_from_an_earlier_recording_name_ports_as_they_are_now(plait, tmp_path) -> None:
    gone, moved = (Node(Kind.PORT, each) for each in ("gone", "moved"))
    earlier = recording(seen(gone, moved, 80))
    earlier.endpoints += (Endpoint(Member(node=each), "old") for each in (gone, moved))
    (traffic := tmp_path / "old.traffic").write_bytes(msgspec.json.encode(earlier))
    offline = plait("suggest", "--traffic", str(traffic), "--store", f"sqlite://{tmp_path}/none.db")
    assert (offline.code, "may name ports that were deleted since" in offline.err) == (0, True)
    plait.ok("network", "create", "new", "--subnet", "10.0.0.0/24")
    plait.ok("port", "create", "moved", "--network", "new")
    (rules := tmp_path / "rules.yaml").write_text(plait("suggest", "--traffic", str(traffic)).out)
    assert "# port gone was deleted" in rules.read_text()
    plait.ok("apply", "-f", str(rules))
    (port,) = plait.ok("port", "list", "-o", "json").json
    assert (port["name"], port["network"], port["groups"]) == ("moved", "new", ["moved"])


def test_days_of_short_lived_containers_and_groups_displace_no_service(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_ENDPOINTS", 10)
    whole, late = SHOP, Node(Kind.CONTAINER, "shop/late")
    for hour in range(1, 73):
        job = Node(Kind.CONTAINER, f"job-{hour}") if hour < 72 else late
        part = recording(seen(WEB, DB, 5432), *[seen(late, DB, 5432)] * (job == late))
        part.endpoints.append(Endpoint(Member(node=job, groups=(f"of-{hour}",)), "net"))
        part.groups, part.ended, part.watched_s = {f"of-{hour}": ()}, 3600 * hour, 3600
        whole = merged([whole, part])
    assert (len(whole.endpoints), len(whole.groups), len(whole.connections)) == (10, 7, 4)
    assert (whole.missed, "for 3d," in Suggestion(whole).notes()[0]) == ({}, True)


def test_a_container_with_a_label_of_domains_gets_a_closed_group() -> None:
    labelled = recording()
    labelled.endpoints = [Endpoint(Member(node=WEB, groups=("plait-domains-12ab",)), "net")]
    assert Suggestion(labelled).document["groups"]["shop-web"]["ingress"] == "deny"


def test_a_name_of_one_label_gets_no_rule_that_apply_would_refuse() -> None:
    suggestion = Suggestion(recording(seen(WEB, Node(Kind.DOMAIN, "printer"), 631, "203.0.113.1")))
    assert suggestion.document["groups"]["shop-web"]["rules"] == []


def test_a_name_from_the_wire_stays_in_its_comment() -> None:
    name = Node(Kind.DOMAIN, "x\n\u2028\x85ports: {evil: {network: net}}")
    text = "\n".join(Suggestion(recording(seen(WEB, name, 443, "203.0.113.1"))).lines())
    assert [line[0] for line in text.splitlines() if "evil" in line] == ["#"]


def test_merged_recordings_fold_ephemeral_ports_and_public_clients() -> None:
    clients = (f"203.0.113.{each}" for each in range(200))
    whole = merged(
        [
            recording(*(seen(WEB, DB, port) for port in range(40000, 40100))),
            recording(*(seen(Node(Kind.ADDRESS, each), WEB, 80, each) for each in clients)),
        ]
    )
    assert whole.connections[0].edge.ports == EPHEMERAL
    assert (len(whole.connections), sum(each.count for each in whole.connections)) == (34, 300)


@pytest.mark.parametrize("compose", [[], ["shop"]])
@pytest.mark.parametrize("default", [(), ("plait-devices",)])
def test_a_device_gets_one_group_in_all_its_networks(compose: list[str], default: tuple[str, ...]) -> None:
    """A device's manifest has one list of groups, so an export would lose those of a further port."""
    ports = [
        Port(id=name, name=name, network=network, mac="02:00:00:00:00:01", of_device="ana", groups=default)
        for name, network in (("ana", "front"), ("ana-net", "net"))
    ]
    watched, members = (
        recording(seen(node_of(ports[1]), DB, 5432)),
        members_of(ports, {name: name for name in default}, {}),
    )
    watched.endpoints += (Endpoint(members[node_of(port)], port.network) for port in ports)
    document = Suggestion(watched, compose).document
    assert {name: port["groups"] for name, port in document["ports"].items()} == {
        "ana": ["ana", *default],
        "ana-net": ["ana", *default],
    }
    assert [rule["group"] for rule in document["groups"]["shop-db"]["rules"]] == ["ana"]
