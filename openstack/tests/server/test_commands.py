"""Networks that people make with the command `openstack`, tried by packets."""

import json

from plait.lab.outside import FAR_V4, GATEWAY_V4
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.support.outside import outside_machine, outside_router
from tests.support.tagged import speak_vlan

OUTSIDE = (
    "network create outside --external --share --provider-network-type flat --provider-physical-network out",
    "subnet create outside --network outside --subnet-range 203.0.113.0/24 --gateway 203.0.113.1"
    " --allocation-pool start=203.0.113.100,end=203.0.113.199",
)
"""Tests name floating IPs outside of this pool, because a router gets a random address of it."""
INSIDE = (
    "network create inside",
    "subnet create inside --network inside --subnet-range 10.0.0.0/24",
)


def test_a_router_leads_out_and_a_floating_address_in(cloud: Cloud) -> None:
    floating = "203.0.113.210"
    cloud.run(
        *OUTSIDE,
        *INSIDE,
        "router create way",
        "router set way --external-gateway outside",
        "router add subnet way inside",
        "port create web --network inside",
        f"floating ip create outside --floating-ip-address {floating} --port web",
    )
    web = cloud.start("web", "h1")
    client = cloud.lab.outside.far
    wait_until(lambda: web.reaches(FAR_V4), "the router has egress")
    assert not web.accepts(client, 80, at=floating)
    cloud.run(
        "security group create public",
        "security group rule create public --protocol tcp --dst-port 80",
        "port set web --security-group public",
    )
    wait_until(lambda: web.accepts(client, 80, at=floating), "the floating IP accepts connections")
    assert not web.accepts(client, 81, at=floating)
    cloud.run(f"floating ip unset {floating} --port")
    wait_until(lambda: not web.accepts(client, 80, at=floating), "the floating IP is disassociated")
    cloud.run("router remove subnet way inside")
    wait_until(lambda: not web.reaches(FAR_V4), "there is no egress without a router")


def test_a_range_of_ports_is_forwarded(cloud: Cloud) -> None:
    floating, inside = "203.0.113.211", "10.0.0.80"
    cloud.run(
        *OUTSIDE,
        *INSIDE,
        "router create way --external-gateway outside",
        "router add subnet way inside",
        "security group create public",
        "security group rule create public --protocol tcp --dst-port 9000:9020",
        f"port create web --network inside --fixed-ip ip-address={inside} --security-group public",
        f"floating ip create outside --floating-ip-address {floating}",
        f"floating ip port forwarding create {floating} --protocol tcp --port web"
        f" --internal-ip-address {inside} --external-protocol-port 8000:8010"
        " --internal-protocol-port 9000:9010",
    )
    web, client = cloud.start("web", "h2"), cloud.lab.outside.far
    for step in (0, 5, 10):
        wait_until(
            lambda step=step: web.accepts(client, 9000 + step, at=floating, by=8000 + step),
            f"port {8000 + step} is forwarded to {9000 + step}",
        )
    assert not web.accepts(client, 9001, at=floating, by=8000), "each port has its own target"
    assert not web.accepts(client, 9011, at=floating, by=8011)


def test_one_port_of_a_group_is_logged(cloud: Cloud) -> None:
    cloud.run(
        *INSIDE,
        "port create client --network inside",
        "port create watched --network inside",
        "port create other --network inside",
    )
    target = cloud.api.find_port("watched").id
    log = {"resource_type": "security_group", "event": "ACCEPT", "target_id": target}
    cloud.api.post("/log/logs", json={"log": log}).raise_for_status()
    client, watched, other = (cloud.start(name, "h1") for name in ("client", "watched", "other"))

    def arrivals() -> set[str]:
        """Return the receivers of all packets that the host has logged."""
        events = map(json.loads, cloud.lab.host("h1").agent_log.read_text().splitlines())
        return {each["destination"] for each in events if each["event"] == "policy verdict"}

    assert client.reaches(other.address)
    assert client.reaches(watched.address)
    wait_until(lambda: watched.address in arrivals(), "the packet is logged")
    assert arrivals() <= {watched.address, "255.255.255.255"}, "besides, the machine asks for its address"


def test_machines_are_on_physical_networks(cloud: Cloud) -> None:
    """On a flat one, and in a VLAN of its own beside a machine that OpenStack does not know."""
    cloud.run(
        *OUTSIDE,
        "network create office --provider-network-type vlan --provider-physical-network out"
        " --provider-segment 100",
        "subnet create office --network office --subnet-range 10.100.0.0/24"
        " --allocation-pool start=10.100.0.10,end=10.100.0.99",
        "port create flat --network outside",
        "port create desk --network office",
        "port create far-desk --network office",
    )
    assert cloud.start("flat", "h1").reaches(GATEWAY_V4)
    desk, far_desk = cloud.start("desk", "h1"), cloud.start("far-desk", "h2")
    assert desk.reaches(far_desk.address)
    with outside_machine(cloud.lab.outside, "printer", "10.100.0.200/24", vlan=100) as printer:
        assert desk.reaches("10.100.0.200")
        assert not Pinger(printer, [desk.address]).is_answered(tries=2), "the default group drops it"


def test_a_network_is_in_two_racks_with_a_router_between_them(cloud: Cloud) -> None:
    """Machines get addresses of their hosts' racks."""
    cloud.run(
        "network create racks --provider-network-type vlan --provider-physical-network rack1"
        " --provider-segment 100",
        "network segment create second --network racks --network-type vlan --physical-network rack2"
        " --segment 200",
    )
    segments = {each.segmentation_id: each.id for each in cloud.api.segments()}
    cloud.run(
        f"subnet create one --network racks --subnet-range 10.100.0.0/24 --network-segment {segments[100]}",
        f"subnet create other --network racks --subnet-range 10.200.0.0/24 --network-segment {segments[200]}",
        "port create one --network racks",
        "port create other --network racks",
    )
    one, other = cloud.start("one", "h1"), cloud.start("other", "h2")
    assert (one.address.rpartition(".")[0], other.address.rpartition(".")[0]) == ("10.100.0", "10.200.0")
    assert not one.reaches(other.address)
    gateways = {tag: (f"10.{tag}.0.1/24",) for tag in (100, 200)}
    with outside_router(cloud.lab.outside, "spine", gateways):
        assert one.reaches(other.address)


def test_a_trunk_brings_a_machine_into_another_network(cloud: Cloud) -> None:
    cloud.run(
        *INSIDE,
        "network create db",
        "subnet create db --network db --subnet-range 10.0.1.0/24",
        "port create server --network db",
        "port create parent --network inside",
        "network trunk create trunk --parent-port parent",
    )
    server, machine = cloud.start("server", "h2"), cloud.start("parent", "h1")
    assert not machine.reaches(server.address)
    cloud.run(
        f"port create child --network db --mac-address {machine.mac}",
        "network trunk set trunk --subport port=child,segmentation-type=vlan,segmentation-id=100",
    )
    wait_until(lambda: cloud.api.find_port("child").status == "ACTIVE", "the subport is up")
    speak_vlan(machine.namespace, "eth0", 100)
    machine.exec("ip", "address", "flush", "dev", "eth0")
    machine.boot()
    assert machine.reaches(server.address)
    cloud.run("network trunk unset trunk --subport child")
    wait_until(lambda: not machine.reaches(server.address), "the machine has left the network")
