"""Each kind of plan meets all checks, and a move changes or joins only the networks of its own project."""

import dataclasses

import pytest
from msgspec.structs import replace
from tests.unit.docker.adoption.servers import (
    WEB,
    checked,
    container,
    iptables,
    nft,
    obstacle,
    planned,
    server,
    verdict,
)
from tests.unit.docker.adoption.test_checks import FIXED, adopted, cluster_with_web
from tests.unit.docker.adoption.test_container_settings import inside
from tests.unit.docker.adoption.test_planner import bridge, planner

from plait.docker.adoption import adopting
from plait.docker.adoption.facts import Cluster, Kernel, Selection
from plait.docker.adoption.planner import undoing
from plait.docker.adoption.project_planner import ProjectPlanner
from plait.docker.adoption.records import Swap
from plait.frontends.engines import options
from plait.model.cluster.grants import Confinement
from plait.model.codec import encode
from plait.model.engines.docker import AddressPool
from plait.model.entities import Port
from plait.net.devices.inventory import Inventory
from plait.net.devices.links import Reached
from plait.net.firewall.listing import Table
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore


@pytest.mark.parametrize("command", ["adopt", "join", "move"])
async def test_each_command_checks_the_hosts_grants_and_its_firewall(monkeypatch, command):
    async def read_server(*_, **__):
        return server()

    async def read_cluster(*_):
        return cluster_with_web()

    closing = Inventory(tables=[iptables("filter", "FORWARD -i br-web -j DROP")])
    monkeypatch.setattr(adopting, "read_server", read_server)
    monkeypatch.setattr(adopting, "read_cluster", read_cluster)
    monkeypatch.setattr(adopting, "read_kernel", lambda containers: Kernel(closing))
    store = MemoryStore()
    await store.commit([], [Put(keys.confined("h2"), encode(Confinement(host="h2")))])
    match command:
        case "adopt":
            plan = await adopting.plan_adoption("", store, Selection())
        case "join":
            plan = await adopting.plan_adoption("", store, Selection(), from_host="h1")
        case _:
            plan = await adopting.plan_project("", store, "shop", [WEB])
    obstacles = " ".join(map(str, plan.obstacles))
    assert "is not granted network" in obstacles
    assert "-i br-web -j DROP" in obstacles


@pytest.mark.parametrize(
    "table", [iptables("filter"), Table("ip6tables", "filter", (6,), error="unreadable")]
)
def test_new_egress_is_refused_beside_a_table_that_cannot_give_it(table):
    plan = checked(server(), Inventory(tables=[table]), egress="refuse")
    assert any("would gain egress by IPv4" in str(found) for found in plan.obstacles)


def test_an_internal_network_gains_no_egress():
    assert not checked(server(networks=[replace(WEB, is_internal=True)]), egress="refuse").obstacles


def test_a_rule_for_a_subnet_is_an_obstacle_if_another_bridge_keeps_its_route():
    host = Inventory(tables=[nft("forward", "ip saddr 172.18.0.0/16 drop")])
    assert not checked(server(), host).obstacles
    plan = planned(server())
    adopting.check_kernel(plan, server(networks=(WEB, bridge("other"))), Kernel(host), egress="allow")
    assert plan.obstacles


def test_an_obstacle_without_an_id_cannot_be_accepted():
    plan = planned(server(container(end=FIXED)), renumber=True)
    plan.accept(["000000"])
    assert "fixed address" in obstacle(plan)


def test_a_move_joins_no_other_network_of_its_project():
    planning = planner([], [bridge("front", project="shop")])
    planning.provide("shop", {"back": bridge("back", "", "shop")})
    assert planning.plan.networks == {"back": "back"}


@pytest.mark.parametrize(
    ("ports", "defined", "networks"),
    [
        ([], WEB, {"web": "web"}),
        ([], None, {}),
        ([Port(id="p", name="vm", network="n", mac="02:00:00:00:00:01")], WEB, {"web": "web-h2"}),
    ],
)
def test_a_name_alone_joins_only_a_projects_own_network_and_only_to_an_empty_one(ports, defined, networks):
    namesake = dataclasses.replace(cluster_with_web(*ports).networks["n"], dockers=())
    planning = ProjectPlanner(server(networks=()), Cluster({"n": namesake}))
    planning.provide("shop", {"web": defined})
    assert planning.plan.networks == networks


def test_the_option_that_names_a_network_is_consent_to_join_it():
    planning = planner([], [WEB])
    planning.provide("shop", {"back": bridge("back", "", "shop", options={"plait.network": "web"})})
    assert planning.plan.networks == {"back": "web"}


@pytest.mark.parametrize("driver", ["macvlan", "plait"])
def test_a_move_leaves_an_external_network_alone_that_is_no_bridge(driver):
    planning = planner([bridge("lan", driver=driver)])
    planning.provide("shop", {"lan": None})
    assert (planning.plan.steps, verdict(planning.plan)) == ([], "silent")


def test_a_move_replaces_no_adopted_network_again():
    planning = ProjectPlanner(adopted(), cluster_with_web())
    planning.provide("shop", {"web": None})
    assert (planning.plan.steps, verdict(planning.plan)) == ([], "silent")


def test_a_move_is_refused_beside_an_overlapping_network_that_is_no_bridge():
    planning = planner([bridge("lan", driver="macvlan")])
    planning.provide("shop", {"web": WEB})
    assert "overlaps this host's network 'lan'" in obstacle(planning.plan)


@pytest.mark.parametrize("present", [[], [bridge("web", "172.19.0.0/16")]])
def test_an_undo_keeps_a_bridge_that_a_user_has_created_again(present):
    plan = undoing(server(networks=present, adoptions=adopted().adoptions), Selection())
    assert ([step.adoption.wanted for step in plan.steps], plan.obstacles) == (present or [WEB], [])


@pytest.mark.parametrize(
    ("setting", "text"),
    [
        ({"routes": "128.0.0.0/1 dev tun0"}, "has the route"),
        ({"addresses": "9: eth0 inet6 fd00::9/64 scope global"}, "lose its address 'fd00::9'"),
        ({"addresses": "9: eth0 inet 10.9.0.9/24 scope global dynamic eth0"}, "lose its address '10.9.0.9'"),
    ],
)
def test_a_second_network_hides_no_setting_of_a_container(setting, text):
    here = server(container(networks=("web", "back")), networks=(WEB, bridge("back", "172.19.0.0/16")))
    assert text in obstacle(checked(here, inside=inside(**setting)))


def test_a_rule_for_an_interface_is_an_obstacle_if_a_lower_name_is_free():
    namespace = Inventory(
        links=["9: eth1@if10: <UP>"],
        addresses=["9: eth1 inet 172.18.0.2/16 scope global eth1"],
        routes=["default via 172.18.0.1 dev eth1"],
        tables=[iptables("filter", "OUTPUT -o eth1 -j DROP")],
    )
    assert "would miss its new interface" in obstacle(
        checked(server(container(), version=(28, 0)), inside=namespace)
    )


def test_an_unfinished_or_lost_adoption_is_repeated_in_its_own_network():
    record = adopted().adoptions["web"]
    for swap, networks in ((Swap(), [record.wanted]), (None, [WEB]), (None, [])):
        here = server(networks=networks, adoptions={"web": replace(record, swap=swap)})
        (step,) = planned(here, cluster_with_web(host="h2")).steps
        assert (step.adoption.network, step.adoption.is_made) == ("n", False)
        assert step.adoption.swap.keeps_addresses


@pytest.mark.parametrize(("network", "marks"), [("n", []), ("separate", [False])])
def test_a_join_replaces_only_a_separate_network_and_does_not_mark_the_joined_one_for_removal(network, marks):
    record = replace(adopted().adoptions["web"], network=network, is_made=True)
    planning = ProjectPlanner(server(networks=[record.wanted], adoptions={"web": record}), cluster_with_web())
    planning.join("h1", Selection())
    assert [step.adoption.is_made for step in planning.plan.steps] == marks


def test_a_bridge_may_not_overlap_a_route_after_a_join():
    routes = [Reached("10.9.0.0/24", "eth2", True), Reached("172.18.5.0/24", "eth1", True)]
    planning = planner([bridge("web", "172.19.0.0/16")], [WEB], routes=routes)
    planning.join("h1", Selection())
    assert "by eth1" in obstacle(planning.plan)


def test_a_dns_server_at_a_chosen_gateway_is_an_obstacle():
    network = replace(WEB, pools=(AddressPool("172.18.0.0/16", "172.18.0.254"),))
    assert "the DNS server" in obstacle(planned(server(container(Dns=["172.18.0.254"]), networks=[network])))


def test_ports_stay_on_loopback_without_dockers_proxy():
    local = replace(WEB, options={options.HOST_BINDING: "127.0.0.1"})
    (step,) = planned(server(networks=[local], has_proxy=False)).steps
    assert options.read(step.adoption.wanted.options).listen == "127.0.0.1"


@pytest.mark.parametrize("docker_gateway", [False, True])
def test_an_internal_network_gets_neither_a_gateway_nor_the_metadata_service(docker_gateway):
    here = server(networks=[replace(WEB, is_internal=True)])
    (step,) = planned(here, Cluster(has_host_uplink=True), docker_gateway=docker_gateway).steps
    assert step.adoption.wanted.options == {"plait.network": "web"}


def test_a_new_network_gets_neither_the_metadata_service_nor_ipv6_unasked():
    planning = ProjectPlanner(server(networks=()), Cluster(has_host_uplink=True))
    planning.provide("shop", {"web": WEB})
    wanted = planning.plan.steps[0].adoption.wanted
    assert (wanted.options, wanted.prefixes) == ({"plait.network": "web"}, WEB.prefixes)


def test_a_failed_renumbering_returns_to_the_adopted_network_with_its_bridge():
    (step,) = planned(adopted(), cluster_with_web(host="h2"), renumber=True).steps
    assert step.adoption.swap.former == adopted().adoptions["web"]
