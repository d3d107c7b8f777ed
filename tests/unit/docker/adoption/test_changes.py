"""A move applies each change that a project's files make to a network, or refuses it."""

import pytest
from msgspec.structs import replace

from plait.docker.adoption.facts import Cluster, ClusterNetwork, Server
from plait.docker.adoption.project_planner import ProjectPlanner
from plait.docker.adoption.records import Adoption
from plait.frontends.engines.options import HOST_BINDING
from plait.model.engines.docker import COMPOSE_PROJECT, AddressPool, DockerNetwork, NetworkDefinition
from plait.model.entities import Network, Subnet
from plait.net.docker.networks import PresentNetwork

ID, MTU = "a" * 64, "com.docker.network.driver.mtu"
FILES = NetworkDefinition(name="web", labels={COMPOSE_PROJECT: "shop"})
BRIDGE = replace(FILES, pools=(AddressPool("172.18.0.0/16", "172.18.0.1"),))
OF_ONE_HOST = [
    {"options": {"plait.groups": "closed"}},
    {"options": {"plait.listen": "127.0.0.1"}},
    {"labels": FILES.labels | {"team": "a"}},
    {"is_attachable": True},
]
OF_ADDRESSES = [
    {"is_internal": True},
    {"has_ipv6": True},
    {"pools": (AddressPool("10.66.0.0/24"),)},
    {"pools": (AddressPool("172.18.0.0/16", "172.18.0.9"),)},
]
OF_ALL_HOSTS = [*OF_ADDRESSES, {"options": {MTU: "1300"}}]


def plan(
    change, *, adopted_on=("h1",), bridge=BRIDGE, is_made=True, of_files=(), is_here=True, ties=(), **facts
):
    """Return h1's plan for changed files."""
    dockers = [
        DockerNetwork(
            host=host, id=ID if host == "h1" else "b" * 64, network="n", bridge=bridge, is_made=is_made
        )
        for host in adopted_on
    ]
    subnets = [
        Subnet(id="s", name="s", network="n", prefix=p.prefix, gateway=p.gateway or None)
        for p in bridge.pools
    ]
    network = ClusterNetwork(
        Network(id="n", name="web", vni=1, is_internal=bridge.is_internal), subnets, dockers, ties=ties
    )
    present, adoptions = bridge, {}
    if "h1" in adopted_on:
        present = replace(bridge, driver="plait", options=bridge.options | {"plait.network": "web"})
        adoptions["web"] = Adoption(bridge=bridge, wanted=present, network="n", of_files=of_files)
    networks = {"web": PresentNetwork(ID, present)} if is_here else {}
    server = Server(host="h1", networks=networks, adoptions=adoptions, **facts)
    planner = ProjectPlanner(server, Cluster({"n": network} if dockers else {}, {("default", "closed")}))
    planner.provide("shop", {"web": replace(FILES, **change)})
    return planner.plan


@pytest.mark.parametrize("adopted_on", [(), ("h1",)])
@pytest.mark.parametrize("change", OF_ONE_HOST + OF_ALL_HOSTS, ids=str)
def test_a_change_is_applied_once_and_can_be_taken_back(change, adopted_on):
    (step,) = plan(change, adopted_on=adopted_on).steps
    bridge, wanted = step.adoption.bridge, step.adoption.wanted
    assert replace(bridge, **change) == bridge
    assert (wanted.is_internal, wanted.pools) == (bridge.is_internal, bridge.pools)
    assert bridge.options.items() <= wanted.options.items()
    assert plan(change, bridge=bridge).steps == []
    assert len(plan({}, bridge=bridge, of_files=step.adoption.of_files).steps) == ("pools" not in change)


@pytest.mark.parametrize("change", OF_ONE_HOST, ids=str)
def test_a_change_of_one_host_keeps_the_shared_network(change):
    (step,) = plan(change, adopted_on=("h1", "h2")).steps
    assert (step.action, step.adoption.network, step.adoption.swap.outdated) == ("change", "n", ID)


@pytest.mark.parametrize("others", [{"adopted_on": ("h1", "h2")}, {"is_made": False}])
@pytest.mark.parametrize("change", OF_ALL_HOSTS, ids=str)
def test_a_network_of_others_is_not_replaced(change, others):
    (obstacle,) = plan(change, **others).obstacles
    assert "but it is shared with" in str(obstacle)


@pytest.mark.parametrize("change", OF_ADDRESSES, ids=str)
def test_a_host_joins_no_network_that_contradicts_its_files(change):
    assert "'web' in Plait differs" in str(plan(change, adopted_on=["h2"]).obstacles[0])


def test_a_namesake_in_another_project_of_plait_joins_no_network():
    (joined,) = plan({}, adopted_on=["h2"]).steps
    (apart,) = plan({"options": {"plait.project": "staging"}}, adopted_on=["h2"]).steps
    assert (joined.action, apart.action) == ("join", "adopt")


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"options": {"plait.groups": "absent"}}, "no security group 'absent'"),
        ({"options": {"plait.network": "other"}}, "it is default/web in Plait"),
        ({"options": {"plait.grups": "closed"}}, "unknown network option"),
        ({"pools": (AddressPool("10.66.0/24"),)}, "'10.66.0/24'"),
    ],
)
def test_a_wrong_change_is_an_obstacle(change, says):
    assert says in str(plan(change).obstacles[0])


def test_a_replaced_network_gains_no_access_to_the_provider_s_metadata():
    (step,) = plan({"pools": (AddressPool("10.66.0.0/24"),)}).steps
    assert "plait.metadata" not in step.adoption.wanted.options


def test_ports_stay_at_a_former_default_address_until_the_files_name_another():
    bridge = replace(BRIDGE, options={HOST_BINDING: "127.0.0.1"})
    kept = plan({}, bridge=bridge)
    assert (kept.steps, "at 127.0.0.1" in kept.warnings[0]) == ([], True)
    assert len(plan({"options": {HOST_BINDING: "0.0.0.0"}}, bridge=bridge).steps) == 1


def test_the_daemon_s_defaults_and_other_spellings_are_no_change():
    bridge = replace(BRIDGE, options={MTU: "1400", "com.docker.network.enable_ipv6": "false"})
    defaults = NetworkDefinition(name="", options={MTU: "1400"})
    for prefix in ("172.18.0.1/16", "0.0.0.0/16"):
        result = plan({"pools": (AddressPool(prefix),)}, bridge=bridge, defaults=defaults)
        assert (result.steps, result.obstacles) == ([], [])


def test_another_project_s_network_and_another_host_s_option_stay_with_a_warning():
    foreign = plan({"is_internal": True}, bridge=replace(BRIDGE, labels={COMPOSE_PROJECT: "blog"}))
    shared = plan({}, bridge=replace(BRIDGE, **OF_ONE_HOST[0]), adopted_on=("h1", "h2"))
    assert foreign.steps == shared.steps == []
    assert "is not this project's" in foreign.warnings[0]
    assert "keeps the option plait.groups" in shared.warnings[0]


@pytest.mark.parametrize(
    "setting",
    [
        *OF_ONE_HOST[:2],
        {"options": {MTU: "1300"}},
        {"has_ipv6": True, "pools": (*BRIDGE.pools, AddressPool("fd00::/64"))},
        {"has_ipv4": False, "has_ipv6": True, "pools": (AddressPool("fd00::/64"),)},
    ],
    ids=str,
)
def test_an_inherited_setting_stays_when_the_other_host_has_left(setting):
    (join,) = plan({}, bridge=replace(BRIDGE, **setting), adopted_on=["h2"], is_here=False).steps
    assert replace(join.adoption.bridge, **setting) == join.adoption.bridge
    alone = plan({}, bridge=join.adoption.bridge, of_files=join.adoption.of_files)
    assert (alone.steps, alone.obstacles) == ([], [])


def test_an_internal_bridge_stays_internal_at_the_first_move_and_the_next():
    (step,) = plan({}, bridge=replace(BRIDGE, is_internal=True), adopted_on=()).steps
    assert step.adoption.wanted.is_internal
    later = plan({}, bridge=step.adoption.bridge, of_files=step.adoption.of_files)
    assert (later.steps, "stays internal" in later.warnings[0]) == ([], True)


@pytest.mark.parametrize("name", ["enable_icc", "enable_ip_masquerade"])
def test_a_bridge_s_restriction_refuses_the_move_whatever_the_files_say(name):
    option = f"com.docker.network.bridge.{name}"
    for given in ({}, {option: "true"}, {option: "false"}):
        result = plan({"options": given}, bridge=replace(BRIDGE, options={option: "false"}), adopted_on=())
        assert f"{name}=false" in str(result.obstacles[0])


@pytest.mark.parametrize("option", [HOST_BINDING, "plait.listen"])
def test_a_first_move_publishes_a_bridge_s_ports_at_no_other_address(option):
    bridge = replace(BRIDGE, options={HOST_BINDING: "127.0.0.1"})
    (step,) = plan({"options": {option: "0.0.0.0"}}, bridge=bridge, adopted_on=()).steps
    assert step.adoption.wanted.options[option] == "127.0.0.1"


@pytest.mark.parametrize("adopted_on", [("h1",), ("h1", "h2")])
@pytest.mark.parametrize("given", [{"plait.groups": "closed"}, {HOST_BINDING: "127.0.0.1"}], ids=str)
def test_an_option_of_one_host_ends_when_its_files_drop_it(given, adopted_on):
    (step,) = plan({}, bridge=replace(BRIDGE, options=given), of_files=(*given,), adopted_on=adopted_on).steps
    assert step.adoption.wanted.options.keys().isdisjoint(given)


def test_a_dropped_option_returns_to_the_daemon_s_default():
    bridge = replace(BRIDGE, options={HOST_BINDING: "0.0.0.0"})
    defaults = NetworkDefinition(name="", options={HOST_BINDING: "127.0.0.1"})
    (step,) = plan({}, bridge=bridge, of_files=(HOST_BINDING,), defaults=defaults).steps
    assert step.adoption.wanted.options[HOST_BINDING] == "127.0.0.1"


def test_a_dropped_option_of_all_hosts_refuses_the_move_of_a_shared_network():
    result = plan({}, bridge=replace(BRIDGE, options={MTU: "1300"}), of_files=(MTU,), adopted_on=("h1", "h2"))
    assert "but it is shared with h2" in str(result.obstacles[0])


def test_an_option_that_no_move_has_set_stays_with_a_warning():
    result = plan({}, bridge=replace(BRIDGE, options={MTU: "1300"}))
    assert (result.steps, f"keeps the option {MTU}" in result.warnings[0]) == ([], True)


@pytest.mark.parametrize("change", OF_ALL_HOSTS, ids=str)
def test_a_route_refuses_another_subnet_before_any_step_and_outlasts_other_changes(change):
    planned = plan(change, ties=["a route of its router"])
    assert ("beside a route" in str(planned.obstacles)) == ("pools" in change) == (not planned.steps)
    assert "created anew" not in str(planned.warnings)
