"""Machines on two hosts, made by OpenStack's API alone."""

from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.server.conftest import MakeNetwork


def test_machines_on_two_hosts_reach_each_other(cloud: Cloud, network: MakeNetwork) -> None:
    """With addresses that they got by DHCP; in Neutron's default group they may."""
    web = network("10.0.0.0/24")
    one, other = cloud.machine(web, "h1"), cloud.machine(web, "h2")
    assert one.address in one.exec("ip", "addr", "show", "eth0")
    assert one.reaches(other.address)


def test_a_rule_lets_packets_in_until_it_is_removed(cloud: Cloud, network: MakeNetwork) -> None:
    web = network("10.0.0.0/24")
    group = cloud.api.create_security_group(name="closed").id
    client, server = cloud.machine(web, "h1"), cloud.machine(web, "h2", security_group_ids=[group])
    assert not client.reaches(server.address)
    ping = {"security_group_id": group, "direction": "ingress", "protocol": "icmp"}
    rule = cloud.api.create_security_group_rule(**ping, remote_ip_prefix="10.0.0.0/24")
    wait_until(lambda: client.reaches(server.address), "the new rule lets pings in")
    cloud.api.delete_security_group_rule(rule)
    wait_until(lambda: not client.reaches(server.address), "the removed rule lets nothing in")


def test_a_router_joins_two_networks(cloud: Cloud, network: MakeNetwork) -> None:
    networks = [network(prefix) for prefix in ("10.0.1.0/24", "10.0.2.0/24")]
    router = cloud.api.create_router()
    subnets = [next(cloud.api.subnets(network_id=each)).id for each in networks]
    for subnet in subnets:
        cloud.api.add_interface_to_router(router, subnet)
    one, other = cloud.machine(networks[0], "h1"), cloud.machine(networks[1], "h2")
    wait_until(lambda: one.reaches(other.address), "the router forwards")
    for subnet in subnets:
        cloud.api.remove_interface_from_router(router, subnet)
    wait_until(lambda: not one.reaches(other.address), "the router is on no subnet any more")


def test_a_machine_keeps_its_connections_while_it_migrates(cloud: Cloud, network: MakeNetwork) -> None:
    """The calls are Nova's, in its order."""
    web = network("10.0.0.0/24")
    client, moving = cloud.machine(web, "h1"), cloud.machine(web, "h2")
    cloud.prepare_move(moving, "h1")
    assert client.reaches(moving.address)
    cloud.move(moving, "h1")
    wait_until(lambda: client.reaches(moving.address), "the machine answers from its new host")
    wait_until(lambda: cloud.api.get_port(moving.port).status == "ACTIVE", "the port is up")
    assert client.ping(moving.address).lost == 0


def test_200_ports_come_and_go_in_one_request_each(cloud: Cloud, network: MakeNetwork) -> None:
    web = network("10.0.0.0/23")
    asked = [
        {"network_id": web, "binding_host_id": f"h{number % 2 + 1}", "device_owner": "compute:nova"}
        for number in range(200)
    ]
    ports = {port.id for port in cloud.api.create_ports(asked)}
    assert len(ports) == 200
    wait_until(lambda: cloud.ports_in_plait() >= ports, "Plait has all ports", timeout_s=60)
    for port in ports:
        cloud.api.delete_port(port)
    wait_until(lambda: not cloud.ports_in_plait() & ports, "Plait has none of the ports", timeout_s=60)
