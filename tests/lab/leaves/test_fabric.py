"""A Compose project on an ordinary fabric. The tests are one story, and the machine `judge` is the peer."""

import socket
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

import pytest
from tests.lab.border.conftest import answerer, eventually, wait_prints
from tests.lab.conftest import lab_name
from tests.lab.observe.conftest import do, plait
from tests.support.traffic.capture import Capture
from tests.support.traffic.tunnelled import carried

from plait.lab import netns
from plait.lab.answering import TCP_PORT, Answering
from plait.lab.demo.demo_evpn import DB, PROJECT
from plait.lab.endpoint import Endpoint
from plait.lab.engine import Engine, start_engines
from plait.lab.lab import Lab
from plait.lab.leaves import SWITCHES, Fabric
from plait.lab.pinger import Pinger
from plait.net.devices.namespaces import output
from plait.wire.announcement import Announcement, encode_announcement

WEB, API = ("10.1.0.10", "fd00:1::10"), ("10.2.0.10", "fd00:2::10")


class Site(NamedTuple):
    """The services web and db run on h1, and api on h2."""

    lab: Lab
    fabric: Fabric
    engines: dict[str, Engine]

    def engine(self, service: str) -> Engine:
        return self.engines["h2" if service == "api" else "h1"]

    def up(self, service: str, *options: str) -> None:
        file = str(self.lab.directory / "compose.yaml")
        self.engine(service).compose("-p", "shop", "-f", file, "up", "-d", *options, service, timeout_s=300)

    def exec(self, service: str, command: str) -> str:
        return self.engine(service).docker("exec", f"shop-{service}-1", "sh", "-c", command)

    def machine(self, name: str) -> Endpoint:
        return self.lab.find_endpoint(name)

    def wait_reaches(self, name: str, addresses: tuple[str, ...]) -> None:
        """`name`: a machine or a service."""
        container = self.engine(name).namespaces().get(f"shop-{name}-1")
        namespace = str(container or self.machine(name).namespace)
        for address in addresses:
            eventually(partial(_reaches, namespace, address), f"{name} reaches {address}")


def _reaches(namespace: str, address: str) -> bool:
    return Pinger(namespace, [address], interval_s=0.2).is_answered(tries=3)


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2 + SWITCHES, provider=True, cluster=True, rack=SWITCHES) as lab:
        yield lab


@pytest.fixture(scope="package")
def site(lab: Lab) -> Site:
    lab.start_agents(docker=True)
    fabric = Fabric(lab)
    fabric.start(leaves=1)
    do(
        lab,
        f"bgp add {' '.join(fabric.addresses)} --as 65000 --local-as 65100",
        "network create web --vni 100",
        "subnet create 10.1.0.0/24 --name web4 --network web --resolver 10.1.0.100",
        "subnet create fd00:1::/64 --network web --resolver fd00:1::100",
        "network share web --target *:100",
        "router create edge --vni 5000",
    )
    (lab.directory / "compose.yaml").write_text(PROJECT)
    site = Site(lab, fabric, start_engines(lab.members.values()))
    for service in ("web", "db", "api"):
        site.up(service)
    site.wait_reaches("near", WEB)
    fabric.start_leaf(fabric.leaves[1])
    return site


@pytest.fixture(scope="package")
def routed(site: Site) -> Site:
    """From here on, Plait has the anycast gateway, too."""
    do(
        site.lab,
        "router set edge --import-target *:5000 --export-target *:5000",
        "router interface add edge --network web",
    )
    site.wait_reaches("office", API)
    return site


def test_a_new_leaf_needs_no_command(site: Site) -> None:
    site.wait_reaches("judge", (*site.machine("near").addresses, *WEB))
    wait_prints(site.lab, "status", "all is well")


def test_a_leaf_whose_target_is_missing_is_reported_beside_a_usable_one(site: Site) -> None:
    first, second = (f"{leaf.asn & 0xFFFF}:100" for leaf in site.fabric.leaves)
    do(site.lab, f"network share web --target {first}")
    wait_prints(site.lab, "status", f"its route target is {second}, not {first}")
    site.wait_reaches("near", WEB)
    do(site.lab, "network share web --target *:100")
    wait_prints(site.lab, "status", "all is well")


def test_the_fabric_is_the_gateway_unless_the_resolver_hides_it(site: Site) -> None:
    for name in ("judge", "web"):
        site.wait_reaches(name, site.machine("office").addresses)
    assert WEB[0] in site.exec("web", "nslookup web")
    do(site.lab, "subnet set web4 --no-resolver")
    wait_prints(site.lab, "status", "don't reach 10.1.0.1 behind VTEP")
    do(site.lab, "subnet set web4 --resolver 10.1.0.100")
    wait_prints(site.lab, "status", "all is well")


def _remember(name: str, addresses: tuple[str, ...]) -> None:
    """Give a namespace outdated entries, which it does not check while it sends nothing to them."""
    for address in addresses:
        entry = f"ip neigh replace {address} dev eth0 lladdr 02:de:ad:00:00:01 nud stale"
        netns.inside(name, partial(output, *entry.split()))


def _wait_learned(name: str, addresses: tuple[str, ...], mac: str) -> None:
    for address in addresses:
        show = partial(output, "ip", "neigh", "show", address)
        eventually(lambda show=show: mac in netns.inside(name, show), f"{address} is at {mac}")


def test_a_machine_learns_a_replaced_container_s_mac_without_asking(site: Site) -> None:
    judge = site.machine("judge")
    _remember(judge.namespace, WEB)
    site.up("web", "--force-recreate")
    _wait_learned(judge.namespace, WEB, site.exec("web", "cat /sys/class/net/eth0/address"))
    site.wait_reaches("judge", WEB)


def test_a_container_learns_a_moved_address_from_its_announcement(site: Site) -> None:
    addresses, near, leaf = ("10.1.0.250", "fd00:1::250"), site.machine("near"), site.fabric.leaves[0]
    namespaces = site.machine("judge").namespace, str(site.engine("web").namespaces()["shop-web-1"])
    for namespace in namespaces:
        _remember(namespace, addresses)
    leaf.host.run("bridge", "link", "set", "dev", "vx100", "neigh_suppress", "off")
    with netns.inside(near.namespace, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) as link:
        netns.inside(near.namespace, lambda: link.bind(("eth0", 0)))
        for address in addresses * 3:
            link.send(encode_announcement(Announcement(near.mac, address)))
    for namespace in namespaces:
        _wait_learned(namespace, addresses, near.mac)
    leaf.host.run("bridge", "link", "set", "dev", "vx100", "neigh_suppress", "on")


def test_a_container_learns_a_moved_address_from_bgp(site: Site) -> None:
    address, web = "10.1.0.251", str(site.engine("web").namespaces()["shop-web-1"])
    _remember(web, (address,))
    for leaf, name in zip(site.fabric.leaves, ("near", "judge"), strict=True):
        leaf.host.run(
            *f"ip neigh replace {address} dev br100 lladdr {site.machine(name).mac} nud reachable".split()
        )
        eventually(lambda: address in str(site.lab.host("h1").switch.flows()), "h1 has the address")
    _wait_learned(web, (address,), site.machine("judge").mac)


def test_all_subnets_reach_each_other_and_nothing_else_crosses(routed: Site) -> None:
    lab, capture = routed.lab, Capture.start(routed.lab, "h1")
    for name in ("near", "judge", "office"):
        routed.wait_reaches(name, (*WEB, *API))
    routed.wait_reaches("web", API)
    assert routed.exec("db", "ping -c 1 -W 1 10.1.0.202 >/dev/null || echo lost") == "lost"
    leaves = {leaf.host.address for leaf in routed.fabric.leaves}
    frames = [*carried(capture.stop()["h1"].read_bytes())]
    assert {frame.vni for frame in frames} == {100, 5000}
    assert all(leaves & {frame.sender, frame.receiver} for frame in frames)
    routes = routed.fabric.spines[0].ask("show bgp l2vpn evpn")
    assert (API[0] in routes, DB in routes) == (True, False)
    wait_prints(lab, "status", "all is well")


def test_a_router_finds_a_quiet_machine_and_leaves_it_its_leaf_as_the_gateway(routed: Site) -> None:
    quiet = routed.fabric.plug(routed.fabric.leaves[0], "quiet", vni=100, number=204)
    routed.wait_reaches("api", quiet.addresses)
    routed.wait_reaches("quiet", routed.machine("office").addresses)


def test_a_group_judges_a_routed_machine_also_at_a_service(routed: Site) -> None:
    lab, judge = routed.lab, routed.machine("judge")
    do(
        lab,
        "group create guarded",
        f"service create shop --network apps --port 80:{TCP_PORT} --address 10.2.0.80",
    )
    backend = lab.endpoint("backend", network="apps", host="h2", groups=("guarded",))
    backend.exec("ip", "route", "replace", "default", "via", "10.2.0.1")
    do(lab, "backend add shop backend")
    with Answering(backend):
        routed.wait_reaches("backend", (judge.v4,))
        assert (answerer(judge, backend.v4, TCP_PORT), answerer(judge, "10.2.0.80", 80)) == ("", "")
        wait_prints(lab, f"why {judge.v4} backend:{TCP_PORT}", "does not pass")
        do(lab, f"rule add guarded --cidr {judge.v4} --protocol tcp --port {TCP_PORT}")
        for server in ((backend.v4, TCP_PORT), ("10.2.0.80", 80)):
            assert eventually(partial(answerer, judge, *server), "the rule applies") == "backend"
    do(lab, f"why {judge.v4} backend:{TCP_PORT}", f"why backend {judge.v4}")
    assert judge.v4 in plait(lab, "who backend")[1]


@pytest.mark.parametrize("address", [*WEB, *API])
def test_a_packet_that_is_too_large_gets_its_error(routed: Site, address: str) -> None:
    judge, mtu = routed.machine("judge"), routed.exec("web", "cat /sys/class/net/eth0/mtu")
    ping = f"ping -c 1 -W 1 -s 1400 {address} && ip route get {address}; true"
    eventually(lambda: f"mtu {mtu}" in judge.exec("sh", "-c", ping), "a large ping is answered")


_TWO_NETWORKS = """\
services:
  app:
    image: lab
    command: httpd -f
    stop_signal: SIGKILL
    networks: {back: {}, front: {ipv4_address: 10.3.0.10}}
networks:
  back: {driver: plait, ipam: {driver: plait}, internal: IS_INTERNAL}
  front:
    driver: plait
    driver_opts: {plait.network: front, plait.vni: 300, OPTION}
    ipam: {driver: plait, config: [{subnet: 10.3.0.0/24}]}
"""


@pytest.mark.slow
def test_the_remedies_join_a_project_that_compose_has_created_to_the_fabric(routed: Site) -> None:
    lab, file = routed.lab, routed.lab.directory / "two.yaml"
    compose = partial(routed.engines["h1"].compose, "-p", "two", "-f", str(file), timeout_s=300)

    def deploy(option: str, *, is_internal: str) -> None:
        if file.exists():
            compose("down")
        file.write_text(_TWO_NETWORKS.replace("OPTION", option).replace("IS_INTERNAL", is_internal))
        compose("up", "-d")

    # From here on, only the fabric routes for the subnet of `judge`.
    do(lab, "network unshare web", "router interface remove edge 10.1.0.0/24 fd00:1::/64")
    deploy("", is_internal="false")
    do(lab, "network share front --target *:300")
    wait_prints(lab, "status", "the option 'plait.router'")
    deploy("plait.router: edge", is_internal="false")
    wait_prints(lab, "status", "than 'front', so the fabric's other subnets don't reach it")
    routed.wait_reaches("office", ("10.3.0.10",))
    wait_prints(lab, "why 10.1.0.202 two-app-1", "the container answers by its default route")
    assert not routed.machine("judge").reaches("10.3.0.10")
    deploy("plait.router: edge", is_internal="true")
    routed.wait_reaches("judge", ("10.3.0.10",))
    wait_prints(lab, "why 10.1.0.202 two-app-1", "passes: ")
