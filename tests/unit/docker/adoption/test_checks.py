"""Each refusal and warning that follows from Docker's settings, and from the cluster."""

import dataclasses

import msgspec
import pytest
from msgspec.structs import replace
from tests.unit.docker.adoption.servers import WEB, container, obstacle, planned, publishing, server, verdict
from tests.unit.docker.adoption.test_planner import bridge, planner

from plait.docker.adoption import adopting, confined, facts
from plait.docker.adoption.facts import Cluster, ClusterNetwork, Selection
from plait.docker.adoption.planner import Planner, undoing
from plait.docker.adoption.records import HostState
from plait.frontends.engines.options import HOST_BINDING, LISTEN
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.codec import encode
from plait.model.engines.docker import INTERFACE_NAME, AddressPool, DockerNetwork
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.net.devices.links import Reached
from plait.net.docker.networks import PresentNetwork
from plait.net.docker.objects import Image
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

FIXED = {"IPAMConfig": {"IPv4Address": "172.18.0.2"}}


def cluster_with_web(*ports, host="h1") -> Cluster:
    subnet = Subnet(id="s", name="s", network="n", prefix=WEB.prefixes[0])
    docker = DockerNetwork(host=host, id="a" * 64, network="n", bridge=WEB)
    return Cluster({"n": ClusterNetwork(Network(id="n", name="web", vni=1), [subnet], [docker], ports)})


def adopted(*containers, beside=(), **facts):
    record = replace(planned(server()).steps[0].adoption, swap=None, network="n")
    return server(*containers, networks=(record.wanted, *beside), adoptions={"web": record}, **facts)


@pytest.mark.parametrize("is_running", [True, False])
def test_no_fixed_address_is_lost(is_running):
    here = server(container(end=FIXED, is_running=is_running))
    assert verdict(planned(here)) == "silent"
    assert "has the fixed address 172.18.0.2" in obstacle(planned(here, renumber=True))


def test_the_end_of_direct_routing_is_a_warning():
    assert verdict(planned(server(container(), direct_routing=("allow-direct-routing",)))) == "warned"


def test_new_addresses_are_a_warning():
    plan = planned(server(container()), renumber=True)
    assert not plan.obstacles
    assert "get new addresses in network 'web' (app)" in plan.warnings[0]


def test_no_loopback_port_opens_while_its_network_is_replaced():
    local, other = bridge("web", options={HOST_BINDING: "127.0.0.1"}), bridge("x", "172.19.0.0/16")

    def plan(*networks, **settings):
        return planned(server(publishing(networks=("web", "x"), **settings), networks=networks))

    assert "may publish 80/tcp at 0.0.0.0 and 127.0.0.1 in turn" in obstacle(plan(local, other))
    assert not plan(local, other, address="127.0.0.1").obstacles
    assert not plan(local, other, is_running=False).obstacles
    assert not plan(local, replace(other, is_internal=True)).obstacles
    assert not plan(WEB, other).obstacles
    exposing = container(networks=("web", "x"), config={"ExposedPorts": {"81/tcp": {}}}, PublishAllPorts=True)
    assert "may publish 81/tcp" in obstacle(planned(server(exposing, networks=(local, other))))


@pytest.mark.parametrize(
    ("network", "member", "expected", "text"),
    [
        ({"labels": {"plait.groups": "a"}}, {}, "refused", "would cut its containers off"),
        ({"options": {"plait.groups": "a"}}, {}, "refused", "no security group 'a'"),
        ({"options": {"com.docker.network.bridge.enable_icc": "false"}}, {}, "refused", "enable_icc"),
        ({"driver": "macvlan"}, {}, "refused", "the driver 'macvlan'"),
        ({}, {"config": {"Labels": {"plait.groups": "a"}}}, "refused", "no security group 'a'"),
        ({}, {"end": {"DriverOpts": {"speed": "1"}}}, "refused", "unknown option 'speed'"),
        ({}, {"Dns": ["172.18.0.1"]}, "refused", "has the DNS server 172.18.0.1"),
        ({}, {"Dns": ["172.18.0.53"]}, "silent", ""),
        ({}, {"end": {"DriverOpts": {"plait.groups": "known", INTERFACE_NAME: "wan0"}}}, "silent", ""),
        ({}, {"config": {"Labels": {"plait.groups": "known"}}}, "silent", ""),
        ({}, {"end": {"DriverOpts": {INTERFACE_NAME: "wan"}}}, "warned", "the interface name 'wan'"),
        ({}, {"end": {"IPAMConfig": {"LinkLocalIPs": ["169.254.0.9"]}}}, "warned", "can't send from"),
        ({}, {"config": {"MacAddress": "02:00:00:00:00:01"}}, "warned", "fixed MAC"),
        ({}, {"NetworkMode": "we"}, "warned", "by its id"),
        ({}, {"PortBindings": {"80/tcp": [{}]}}, "warned", "another random host port"),
        ({"is_internal": True}, {}, "warned", "no longer connect to this host"),
        ({"options": {"com.docker.network.bridge.name": "web0"}}, {}, "warned", "no effect"),
        ({"options": {"plait.gateway": "docker"}}, {}, "warned", "security groups will not see"),
        ({"pools": (AddressPool("172.0.0.0/8"),)}, {}, "warned", "is public"),
        ({"pools": (AddressPool("172.18.0.0/16", reserved={"a": "172.18.0.9"}),)}, {}, "warned", "reserves"),
    ],
)
def test_a_setting_that_plait_lacks_is_named(network, member, expected, text):
    here = server(container(**member), networks=[replace(WEB, **network)], version=(26, 0))
    plan = planned(here, Cluster(groups={("default", "known")}))
    assert verdict(plan) == expected
    assert text in " ".join(map(str, plan.obstacles or plan.warnings))


@pytest.mark.parametrize(
    ("present", "reason"),
    [
        (PresentNetwork("n", bridge("bridge")), "Docker's own"),
        (PresentNetwork("n", WEB, allocator="dhcp"), "the IPAM driver 'dhcp'"),
        (PresentNetwork("n", WEB, is_local=False), "a swarm"),
    ],
)
def test_a_foreign_network_is_refused_by_name_and_left_out_of_all(present, reason):
    name = present.definition.name
    planning = Planner(dataclasses.replace(server(), networks={name: present}), Cluster())
    planning.adopt(Selection())
    assert (planning.plan.steps, planning.plan.obstacles) == ([], [])
    planning.adopt(Selection((name,)))
    assert reason in obstacle(planning.plan)


def test_an_equal_name_joins_no_other_hosts_network():
    assert planned(server(), cluster_with_web()).networks == {"web": "web-h2"}


def test_a_network_that_overlaps_another_is_adopted_only_with_a_new_subnet():
    here = server(networks=(WEB, bridge("other", driver="plait")))
    assert "it overlaps network 'other'" in obstacle(planned(here))
    assert not planned(here, renumber=True).obstacles


def test_a_join_renumbers_nothing_unasked():
    planning = planner([bridge("wiki")], [WEB], routes=[Reached("128.0.0.0/1", "tun0", True)])
    planning.join("h1", Selection())
    assert "add --renumber to give 'wiki' a new subnet" in obstacle(planning.plan)
    assert not planning.plan.steps


def test_a_move_is_refused_beside_an_overlapping_bridge_of_its_own_project():
    planning = planner([bridge("back", project="a")], [bridge("web", project="a")])
    planning.provide("a", {"web": bridge("web", "", "a")})
    assert "overlaps this host's network 'back'" in obstacle(planning.plan)


def test_a_new_network_may_not_overlap_a_route_of_the_host():
    planning = planner(routes=[Reached("172.18.5.0/24", "eth1", True)])
    planning.provide("a", {"web": WEB})
    assert "by eth1: choose another subnet" in obstacle(planning.plan)


def test_a_missing_external_network_is_refused():
    (planning := planner()).provide("a", {"proxy": None})
    assert "it is external, and this host lacks it" in obstacle(planning.plan)


@pytest.mark.parametrize("host", ["h2", "h9"])
def test_only_another_host_with_adopted_networks_can_be_joined(host):
    with pytest.raises(Invalid, match="is no other host"):
        Planner(server(), cluster_with_web(host="h2")).join(host, Selection())


@pytest.mark.parametrize(
    ("host", "end", "is_refused"), [("h1", FIXED, True), ("h1", {}, False), ("h2", FIXED, False)]
)
def test_a_join_gives_no_fixed_address_to_two_containers(host, end, is_refused):
    addresses = (FixedAddress(subnet="s", address="172.18.0.2"),)
    port = Port(
        id="p",
        name="p",
        network="n",
        mac="02:00:00:00:00:01",
        host=host,
        addresses=addresses,
        aliases=("app",),
    )
    planning = Planner(server(container(end=end)), cluster_with_web(port))
    planning.join("h1", Selection())
    assert ["would both have 172.18.0.2" in str(found) for found in planning.plan.obstacles] == [
        True
    ] * is_refused
    assert any("both answer to 'app'" in warning for warning in planning.plan.warnings) == (host == "h1")
    assert not planning.plan.steps[0].adoption.swap.keeps_addresses


def test_a_shared_network_is_not_renumbered():
    assert "while h1 shares it" in obstacle(planned(adopted(), cluster_with_web(), renumber=True))
    assert not planned(adopted(), cluster_with_web(host="h2"), renumber=True).obstacles


def test_an_adopted_network_needs_no_step_and_keeps_its_gateway():
    assert (planned(adopted()).steps, verdict(planned(adopted()))) == ([], "silent")
    assert "adopted without --docker-gateway" in obstacle(planned(adopted(), docker_gateway=True))


@pytest.mark.parametrize(("has_proxy", "address"), [(False, "0.0.0.0"), (True, None)])
def test_ports_open_for_ipv6_only_where_dockers_proxy_has_served_it(has_proxy, address):
    assert planned(server(has_proxy=has_proxy)).steps[0].adoption.wanted.options.get(LISTEN) == address


def test_no_undo_begins_while_another_bridge_has_the_subnet():
    assert verdict(undoing(adopted(beside=[bridge("new", "172.19.0.0/16")]), Selection())) == "silent"
    assert "'new' has taken the subnet" in obstacle(undoing(adopted(beside=[bridge("new")]), Selection()))


def test_an_undo_warns_of_all_that_a_bridge_lacks():
    here = adopted(container(config={"Labels": {"plait.groups": "a"}}), filtered={"n"}, shared={"n"})
    warnings = " ".join(undoing(here, Selection()).warnings)
    assert all(text in warnings for text in ("no longer filter", "other hosts", "label plait.groups"))


async def test_no_step_is_taken_beside_an_obstacle(tmp_path):
    plan = planned(server(container(end=FIXED)), renumber=True)
    with pytest.raises(Invalid, match="fixed address"):
        await adopting.carry_out(str(tmp_path / "agent.sock"), plan, say=pytest.fail)


@pytest.mark.parametrize(("host", "granted", "count"), [("h2", "web", 0), ("h2", "db", 1), ("h3", "db", 0)])
async def test_a_confined_host_adopts_only_a_granted_network(host, granted, count):
    store, plan = MemoryStore(), planned(server())
    network = await Intent(store).networks.create(granted)
    confinement = Confinement(host=host, networks={network.id: NetworkGrant()})
    await store.commit((), [Put(keys.confined(host), encode(confinement))])
    await confined.check(plan, store, "h2")
    assert ["is not granted network 'web'" in str(found) for found in plan.obstacles] == [True] * count


@pytest.mark.parametrize(("major", "minor", "warnings"), [(24, 0, 0), (29, 2, 1), (29, 3, 0), (30, 0, 0)])
def test_a_fixed_mac_gets_a_warning_only_where_docker_drops_it(major, minor, warnings):
    licensed = container(config={"MacAddress": "02:00:00:00:00:01"})
    here = server(licensed, networks=[WEB], version=(major, minor))
    assert str(planned(here, Cluster()).warnings).count("fixed MAC") == warnings


ROUTES = {"plait.routes": "10.8.0.0/24"}
COMPOSED = {
    f"com.docker.compose.{key}": value
    for key, value in {"project": "shop", "service": "vpn", "config-hash": "a"}.items()
}


def of_image(name="app", given=ROUTES, **settings):
    return replace(container(name, config={"Labels": given, "Image": "vpn"}, **settings), image="id")


@pytest.mark.parametrize(
    ("images", "problem"),
    [
        ({"id": ROUTES}, "container 'app': image 'vpn' sets the label 'plait.routes', which the option"),
        ({}, None),
        ({"id": {"plait.routes": "10.9.0.0/24"}}, None),
        (None, None),
    ],
)
def test_a_label_that_the_agent_would_refuse_as_the_images_is_an_obstacle(images, problem):
    plan = planned(server(of_image(), images=images))
    assert obstacle(plan).startswith(problem) if problem else verdict(plan) == "silent"


def test_an_images_label_for_traefik_is_an_obstacle():
    routed = {"traefik.enable": "true"}
    assert "sets the label 'traefik.enable'" in obstacle(
        planned(server(of_image(given=routed), images={"id": routed}))
    )


def test_a_refused_container_in_the_namespace_of_a_member_is_an_obstacle():
    guest = of_image("sidecar", networks=(), NetworkMode="container:app")
    assert "container 'sidecar': image" in obstacle(
        planned(server(container(), guest, images={"id": ROUTES}))
    )


def test_a_label_that_the_files_set_too_is_no_obstacle_for_a_service_or_its_hook():
    named = {name: value for name, value in COMPOSED.items() if not name.endswith("hash")}
    members = of_image(given=ROUTES | COMPOSED), of_image("hook", ROUTES | named, VolumesFrom=["id-app"])
    here = server(*members, images={"id": ROUTES})
    assert len(planned(here).obstacles) == 2
    assert not planned(dataclasses.replace(here, in_files={"shop": {"vpn": ROUTES}})).obstacles


@pytest.mark.parametrize("option", ["refuse", "notice", None])
async def test_only_the_images_that_a_refusing_agent_lacks_are_read(option):
    class Engine:
        async def image(self, id):
            return msgspec.convert({"Id": id, "Config": {"Labels": {"plait.read": id}}}, Image)

    state = HostState("h1", "", {}, image_labels=option, images={"id": ROUTES})
    members = of_image(), replace(of_image(), image="new"), replace(container(), image="plain")
    expected = {"id": ROUTES, "new": {"plait.read": "new"}} if option == "refuse" else None
    assert await facts._read_images(state, Engine(), members) == expected


@pytest.mark.parametrize(("there", "is_warned"), [("crm", True), ("blog", False)])
def test_an_adoption_warns_that_namesakes_count_as_one_application(there, is_warned):
    theirs, own = (replace(WEB, labels={"com.docker.compose.project": name}) for name in (there, "crm"))
    (shared,) = cluster_with_web().networks.values()
    shared = dataclasses.replace(shared, dockers=[replace(shared.dockers[0], bridge=theirs)])
    planning = Planner(server(networks=(own,)), Cluster({"n": shared}))
    planning.adopt(Selection(("web",)))
    warning = "'crm' here and on h1 count as one application"
    assert any(warning in each for each in planning.plan.warnings) == is_warned
