"""The playbooks' decisions about a cluster, an upgrade and a deployment."""

import tomllib
from typing import Any

import pytest
import yaml
from tests.unit.ansible.collection import ROOT, plans

FRESH = {
    **dict.fromkeys(("is_member", "is_manager", "has_own_store"), False),
    **dict.fromkeys(("leads_swarm", "runs_controller"), False),
    **dict.fromkeys(("name", "certified_name", "unfinished"), ""),
    **{key: [] for key in ("authorities", "members", "managers", "problems")},
    "hostname": "server",
    "version": "0.6.0~20270101.120000",
}
SILENT = {"unreachable": True}


def member(name: str, **more: Any) -> dict[str, Any]:
    return FRESH | {"is_member": True, "name": name, "authorities": ["ca"]} | more


def manager(name: str, **more: Any) -> dict[str, Any]:
    return member(name, is_manager=True, managers=[name], members=[name]) | more


def survey(states: dict[str, Any], *, limit: str = "", **variables: dict[str, Any]) -> list[Any]:
    """Return the hosts as the role collects them. `variables`: by variable, its values by host."""
    targets = limit.split() or list(states)
    of_hosts = {
        host: {name: values[host] for name, values in variables.items() if host in values}
        | ({"plait_state": state} if host in targets else {})
        for host, state in states.items()
    }
    outside = [state | {"item": host} for host, state in states.items() if host not in targets]
    return plans.surveyed(list(states), of_hosts, targets, outside)


def cluster(states: dict[str, Any], **arguments: Any) -> dict[str, Any]:
    return plans.cluster_plan(survey(states, **arguments))


def test_the_collection_has_plait_s_version() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert yaml.safe_load((ROOT / "ansible/galaxy.yml").read_text())["version"] == project["version"]


@pytest.mark.parametrize(("wanted", "founder"), [({}, "a"), ({"b": "yes"}, "b"), ({"b": "false"}, "a")])
def test_the_first_manager_or_else_the_first_host_creates_the_cluster(wanted: dict, founder: str) -> None:
    plan = cluster({"a": FRESH, "b": FRESH}, plait_manager=wanted)
    assert (plan["is_new"], plan["manager"], plan["promotes"]) == (True, founder, [])
    assert {*plan["joins"]} == {"a", "b"} - {founder}


@pytest.mark.parametrize("limit", ["", "new"])
def test_a_new_first_host_joins_the_cluster_of_a_later_one(limit: str) -> None:
    plan = cluster({"new": FRESH, "old": manager("by-hand")}, limit=limit)
    assert (plan["is_new"], plan["manager"], plan["joins"]) == (False, "old", ["new"])


@pytest.mark.parametrize(
    ("states", "limit", "refusal"),
    [
        ({"a": FRESH, "b": SILENT}, "", "b did not answer, and may have a cluster"),
        ({"a": FRESH, "b": SILENT}, "a", "b did not answer, and may have a cluster"),
        ({"a": FRESH, "b": member("b")}, "a", "no manager of the cluster of b answers"),
        ({"a": FRESH, "b": manager("b", managers=[])}, "", "no manager of the cluster of b answers"),
        ({"a": SILENT, "b": member("b")}, "", "run this again when a can be reached"),
        ({"b": member("b")}, "", "add one to the group plait"),
        ({"b": manager("b", managers=[])}, "", "start the store on b"),
        ({"a": FRESH, "b": FRESH}, "b", "a has to create the cluster first"),
        ({"a": manager("a"), "b": member("b", authorities=["other"])}, "", "belong to different clusters"),
        ({"a": FRESH | {"has_own_store": True}}, "", "a has the option store"),
        ({"a": manager("a"), "b": member("b", unfinished="leave")}, "", "'plait cluster leave' has not"),
        ({"a.one": FRESH, "a.two": FRESH}, "", "a.one and a.two would share the name 'a'"),
        ({"my host": FRESH}, "", "'my host' is not a name"),
    ],
)
def test_no_cluster_is_created_or_joined_in_doubt(states: dict, limit: str, refusal: str) -> None:
    plan = cluster(states, limit=limit)
    assert list(plan) == ["refusal"]
    assert refusal in plan["refusal"]


def test_a_member_keeps_its_name_and_a_new_host_gets_the_inventory_s() -> None:
    states = {"a": manager("old"), "b.example.com": FRESH, "192.0.2.3": FRESH, "d": FRESH}
    names = cluster(states, plait_name={"a": "new", "d": "d.example.com"})["names"]
    assert list(names.values()) == ["old", "b", "server", "d.example.com"]


@pytest.mark.parametrize("begun", [FRESH, manager("b")])
def test_an_interrupted_init_continues_on_its_host(begun: dict) -> None:
    plan = cluster({"a": FRESH, "b": begun | {"unfinished": "init"}})
    assert (plan["is_new"], plan["manager"], plan["joins"]) == (True, "b", ["a"])


@pytest.mark.parametrize(
    ("change", "is_released"),
    [({}, True), ({"certified_name": "c"}, False), ({"authorities": ["other"]}, False), (member("b"), False)],
)
def test_a_name_is_released_only_for_the_host_that_was_admitted_by_it(
    change: dict, is_released: bool
) -> None:
    half = FRESH | {"certified_name": "b", "authorities": ["ca"]} | change | {"unfinished": "join"}
    plan = cluster({"a": manager("a", members=["a", "b"]), "b": half})
    assert (plan["joins"], plan["half_joined"]) == (["b"], ["b"] * is_released)


def test_an_inventory_with_two_managers_is_refused() -> None:
    assert "2 managers" in cluster({"a": manager("a"), "b": FRESH}, plait_manager={"b": True})["refusal"]


def test_no_host_is_promoted_alone_to_a_second_manager() -> None:
    wanted = dict.fromkeys("abc", True)
    plan = cluster({"a": manager("a"), "b": member("b"), "c": FRESH}, plait_manager=wanted)
    assert plans.promotions(plan, ["a", "b", "c"]) == {"hosts": ["b", "c"], "waiting": []}
    assert plans.promotions(plan, ["a", "b"]).items() >= {"hosts": [], "waiting": ["b"]}.items()


def test_an_interrupted_promotion_continues() -> None:
    states = {"a": manager("a", managers=[*"abc"]), "b": manager("b"), "c": member("c", unfinished="promote")}
    plan = cluster(states, plait_manager=dict.fromkeys("abc", True))
    assert plans.promotions(plan, [*"abc"])["hosts"] == ["c"]


def test_an_upgrade_takes_members_then_managers_then_the_last_hosts_then_a_swarm_s_leader() -> None:
    states = {
        "leader": member("l", leads_swarm=True),
        "traefik": member("t"),
        "m": manager("m"),
        "h": member("h"),
    }
    plan = plans.upgrade_plan(survey(states, plait_upgrade_last={"traefik": True}))
    assert plan == {"order": ["h", "m", "traefik", "leader"]}


@pytest.mark.parametrize(
    ("state", "refusal"),
    [
        (SILENT, "did not answer"),
        (FRESH, "has not joined"),
        (member("b", runs_controller=True), "controller"),
    ],
)
def test_an_upgrade_does_not_begin_with_a_host_that_it_can_not_upgrade(state: dict, refusal: str) -> None:
    states = {"a": manager("a"), "b": state}
    assert refusal in plans.upgrade_plan(survey(states))["refusal"]
    assert plans.upgrade_plan(survey(states, limit="a")) == {"order": ["a"]}


THREE = {"a": manager("h1"), "b": member("h2"), "c": member("h3")}
SHOP = {
    "name": "shop",
    "is_placed": True,
    "services": [
        {"service": "db", "belongs_to": ["h1"], "data_on": ["h1"], "data_paths": ["/db", "/logs"]},
        {"service": "api", "belongs_to": ["h2"], "data_on": [], "data_paths": []},
    ],
}


def deployment(placement: object, states: dict = THREE, limit: str = "") -> dict[str, Any]:
    return plans.deployment_plan(survey(states, limit=limit), "shop", placement, [SHOP])


def test_a_first_deployment_places_by_the_cluster_s_names_in_the_placement_s_order() -> None:
    plan = plans.deployment_plan(survey(THREE), "shop", {"db": "b", "api": ["a", "b"]}, [])
    assert plan["order"] == ["b", "a"]
    commands = [" ".join(command[2:]) for command in plan["commands"]]
    assert commands == ["create shop", "place shop db h2", "place shop api h1 h2"]


@pytest.mark.parametrize("placement", [{}, {"db": "a", "api": ["b"]}])
def test_an_unchanged_placement_reaches_only_the_application_s_hosts(placement: dict) -> None:
    plan = deployment(placement, THREE | {"c": SILENT})
    assert (plan["order"], plan["commands"], plan["is_new"]) == (["a", "b"], [], False)


def test_a_host_that_loses_a_service_is_deployed_after_the_host_that_gains_it() -> None:
    plan = deployment({"api": "c"})
    assert (plan["order"], plan["services"]["b"]) == (["c", "a", "b"], [])


def test_a_limit_leaves_out_an_unreachable_host_and_keeps_its_placement() -> None:
    plan = deployment({"db": "a", "api": ["a", "b"]}, THREE | {"b": SILENT}, limit="a c")
    assert (plan["order"], plan["commands"]) == (["a"], [])


@pytest.mark.parametrize(
    ("placement", "states", "refusal"),
    [
        ({}, THREE | {"b": member("h2", version="0.5.0")}, "b has Plait 0.5.0, but this collection"),
        ({"api": "h2"}, THREE, "has api on 'h2': choose from a, b, c"),
        ({"api": []}, THREE, "has api on None"),
        ("api", THREE, "write it like"),
        ({}, THREE | {"b": SILENT}, "b did not answer"),
        ({"api": "c"}, THREE | {"c": SILENT}, "c did not answer"),
        ({"api": "c"}, THREE | {"c": FRESH}, "c has not joined"),
        ({}, {"a": manager("h1")}, "shop also belongs to h2"),
    ],
)
def test_a_deployment_is_refused_before_any_change(placement: object, states: dict, refusal: str) -> None:
    assert refusal in deployment(placement, states)["refusal"]


@pytest.mark.parametrize(
    "states", [{"c": member("h3", version="0.5.0")}, {"b": member("h2", version="0.10.0")}]
)
def test_only_an_old_host_of_the_application_is_refused(states: dict) -> None:
    assert deployment({}, THREE | states)["order"] == ["a", "b"]


def test_only_a_service_of_plait_move_takes_its_data_along() -> None:
    def plan(named: list[str], limit: str = "") -> dict[str, Any]:
        return plans.deployment_plan(survey(THREE, limit=limit), "shop", {"db": "c"}, [SHOP], named)

    assert (plan([])["moves"], len(plan([])["leaving"])) == ([], 1)
    assert plan(["db"])["moves"] == [{"source": "a", "target": "c", "services": ["db"]}]
    assert plan(["db"])["leaving"] == []
    assert "can't move db from h1 to h3 without h1" in plan(["db"], limit="c")["refusal"]


def check(*, is_serving: bool = True, has_new_upstream: bool = False, **kinds: str) -> dict[str, Any]:
    mounts = [{"service": "db", "path": f"/{name}", "kind": kind} for name, kind in kinds.items()]
    return {"mounts": mounts, "is_serving": is_serving, "has_new_upstream": has_new_upstream}


@pytest.mark.parametrize(
    ("checks", "paths"),
    [
        ([check(db="data", logs="data")], "/db, /logs"),
        ([check(db="data", logs="no-data")], "/db"),
        ([check(db="read-only", logs="no-data")], "/db"),
        ([check(logs="no-data")], "/db"),
        ([check(db="no-data", logs="no-data"), check(db="data", logs="no-data")], "/db"),
    ],
)
def test_a_service_does_not_leave_its_data(checks: list, paths: str) -> None:
    refusal = plans.checked_plan(deployment({"db": "b"}), checks)["refusal"]
    assert f"takes db from h1, which has its data in {paths}: add db to plait_move" in refusal
    assert "plait.no-data" in refusal


def test_the_label_in_the_new_files_lets_a_service_leave() -> None:
    assert "refusal" not in plans.checked_plan(deployment({"db": "b"}), [check(db="no-data", logs="no-data")])


def test_a_service_that_keeps_its_host_may_get_another() -> None:
    assert "refusal" not in plans.checked_plan(deployment({"db": ["a", "b"]}), [check(db="data")])


@pytest.mark.parametrize(("serving", "is_first"), [((False, False), True), ((False, True), False)])
def test_a_deployment_is_the_first_if_no_host_serves(serving: tuple, is_first: bool) -> None:
    checks = [check(is_serving=is_serving) for is_serving in serving]
    assert plans.checked_plan(deployment({}), checks)["is_first"] is is_first


@pytest.mark.parametrize(
    ("first", "order"),
    [
        (check(), ["a", "b"]),
        (check(has_new_upstream=True), ["b", "a"]),
        (check(has_new_upstream=True, is_serving=False), ["a", "b"]),
    ],
)
def test_a_serving_host_comes_last_if_its_proxy_gets_a_new_upstream(first: dict, order: list) -> None:
    assert plans.checked_plan(deployment({}), [first, check()])["order"] == order


def test_nginx_is_reloaded_on_the_application_s_hosts_that_answer_despite_a_limit() -> None:
    assert deployment({}, limit="b")["hosts"] == ["a", "b"]
    assert deployment({}, THREE | {"a": SILENT}, limit="b")["hosts"] == ["b"]
