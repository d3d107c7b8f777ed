"""An adoption names all that a container would lose with its interface."""

import pytest
from tests.unit.docker.adoption.servers import checked, container, iptables, nft, obstacle, server, verdict
from tests.unit.docker.adoption.test_checks import adopted

from plait.docker.adoption.adopting import check_kernel
from plait.docker.adoption.facts import Kernel, Selection
from plait.docker.adoption.plan import Risk
from plait.docker.adoption.planner import undoing
from plait.model.engines.docker import INTERFACE_NAME
from plait.net.devices.inventory import Inventory

DEFAULT = "default via 172.18.0.1 dev eth0"
USUAL = {
    "links": ["9: eth0@if10: <UP>"],
    "addresses": ["9: eth0 inet 172.18.0.2/16 scope global eth0", "9: eth0 inet6 fe80::2/64 scope link"],
    "routes": [DEFAULT, "172.18.0.0/16 dev eth0 proto kernel scope link src 172.18.0.2"],
    "groups": ["9: eth0 link 01:00:5e:00:00:01", "9: eth0 inet 224.0.0.1", "9: eth0 inet6 ff02::1:ff00:2"],
    "sockets": ["tcp LISTEN 0 9 *:80 *:*"],
    "tables": [
        iptables("nat", "DOCKER_OUTPUT -d 127.0.0.11/32 -p udp -j DNAT --to-destination 127.0.0.11:4000")
    ],
}
SIDECAR = container("sidecar", (), NetworkMode="container:id-app")
REDIRECT = "OUTPUT -p udp -m udp --dport 53 -j REDIRECT --to-ports 5353"


def inside(**more) -> Inventory:
    return Inventory(**USUAL | {kind: [*USUAL.get(kind, ()), line] for kind, line in more.items()})


def plan_for(namespace: Inventory, version=28, **host_config):
    return checked(server(container(**host_config), SIDECAR, version=(version, 0)), inside=namespace)


@pytest.mark.parametrize(
    "route", ["128.0.0.0/1 via 10.8.0.1 dev tun0", "default dev tun0 scope link", "blackhole 172.18.5.0/24"]
)
def test_no_step_begins_whose_reverse_docker_would_refuse(route):
    plan = plan_for(inside(routes=route))
    assert f"has the route '{route}': stop 'app' and 'sidecar'" in obstacle(plan)
    assert not isinstance(plan.obstacles[0], Risk)


@pytest.mark.parametrize(
    ("route", "expected"),
    [
        ("128.0.0.0/1 dev tun0", "refused"),
        ("default via 172.18.0.1 dev eth0 table 200", "refused"),
        ("10.5.0.0/24 via 172.18.0.1 dev eth0", "warned"),
        ("169.254.169.252/31 via 172.18.0.1 dev eth0", "silent"),
    ],
)
def test_an_undo_checks_routes_too(route, expected):
    here = adopted(container())
    plan = undoing(here, Selection())
    check_kernel(plan, here, Kernel(containers={"id-app": inside(routes=route)}), egress=None)
    assert verdict(plan) == expected


@pytest.mark.parametrize(
    ("namespace", "text"),
    [
        (inside(routes="default via 172.18.0.50 dev eth0"), "at 172.18.0.50 the label plait.routes"),
        (inside(routes=f"{DEFAULT} table 200"), "table 200"),
        (inside(routes="192.0.2.9 via 172.18.0.1 dev eth0"), "192.0.2.9"),
        (inside(addresses="9: eth0 inet 172.18.0.99/32 scope global eth0"), "address '172.18.0.99'"),
        (inside(links="3: vrrp@eth0: <UP>"), "vrrp@eth0"),
        (inside(traffic_control="qdisc tbf 1: dev eth0 root"), "tbf"),
        (inside(neighbours="172.18.0.9 dev eth0 proxy"), "proxy"),
        (inside(tables=nft("output", 'oif "eth0" drop')), "would miss its new interface"),
        (inside(tables=iptables("nat", REDIRECT)), "give it NET_ADMIN"),
        (Inventory(**USUAL | {"routes": []}), "has removed Docker's default route"),
        (Inventory(addresses=["1: lo inet 127.0.0.1/8"]), "lacks its address"),
        (Inventory(failures=["ip: 1"]), "can't be read"),
    ],
)
def test_a_setting_that_would_be_lost_is_an_obstacle(namespace, text):
    assert text in obstacle(plan_for(namespace))


@pytest.mark.parametrize(
    "route",
    [
        "default dev wg0 table 51820",
        "128.0.0.0/1 dev wg0 table 7",
        "10.8.0.0/24 dev tun0",
        "unreachable default metric 9",
    ],
)
def test_a_route_that_stays_is_not_named(route):
    assert verdict(plan_for(inside(routes=route))) == "silent"


@pytest.mark.parametrize(
    ("device", "version", "expected"),
    [("eth0", 27, "refused"), ("eth0", 28, "silent"), ("eth+", 27, "silent")],
)
def test_a_kill_switch_is_an_obstacle_if_docker_renames_the_interface(device, version, expected):
    assert (
        verdict(plan_for(inside(tables=iptables("filter", f"OUTPUT -o {device} -j DROP")), version))
        == expected
    )


@pytest.mark.parametrize(
    ("exempt", "expected"), [("mark --mark 0x1", "silent"), ("owner --uid-owner 0", "refused")]
)
def test_a_dns_filter_is_an_obstacle_if_it_depends_on_the_user(exempt, expected):
    namespace = inside(tables=iptables("nat", f"OUTPUT -m {exempt} -j RETURN", REDIRECT))
    assert verdict(plan_for(namespace, CapAdd=["NET_ADMIN"])) == expected


def test_bound_sockets_and_groups_are_named_with_all_containers_to_restart():
    plan = plan_for(
        inside(sockets="udp UNCONN 0 0 0.0.0.0%eth0:67 0.0.0.0:*", groups="9: eth0 inet 239.1.1.1")
    )
    assert not plan.obstacles
    assert plan.warnings == [
        "container 'app' will receive nothing at its udp socket 0.0.0.0%eth0:67, "
        "its multicast group 239.1.1.1: afterwards restart 'app' and 'sidecar'"
    ]


@pytest.mark.parametrize(("minor", "expected"), [(7, "refused"), (8, "silent")])
def test_an_interface_keeps_its_given_name_and_its_rules_since_docker_29_8(minor, expected):
    named = {
        kind: [line.replace("eth0", "eth7") for line in USUAL[kind]]
        for kind in ("links", "addresses", "routes")
    }
    namespace = Inventory(**named, tables=[iptables("filter", "OUTPUT -o eth7 -j DROP")])
    here = server(container(end={"DriverOpts": {INTERFACE_NAME: "eth7"}}), version=(29, minor))
    assert verdict(checked(here, inside=namespace)) == expected
