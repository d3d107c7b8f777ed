"""A router with two gateways, and floating IPs behind a second router, tried by packets."""

import socket
from functools import partial

from plait.lab import netns
from plait.lab.outside import BRIDGE, FAR_V4
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine
from tests.server.test_commands import INSIDE, OUTSIDE
from tests.server.test_routing import EDGE, ROUTER_V4

PUBLIC = ("security group create public", "security group rule create public --protocol tcp --dst-port 80")


def seen_as(machine: Machine, namespace: str, address: str) -> str | None:
    """Return the source address that a server outside sees of a machine; None if it is not reached."""
    listener = netns.inside(namespace, lambda: socket.create_server((address, 0)))
    with listener, netns.inside(machine.namespace, socket.socket) as asking:
        asking.settimeout(1)
        if asking.connect_ex(listener.getsockname()) != 0:
            return None
        accepted, (source, _) = listener.accept()
        accepted.close()
        return str(source)


def test_each_gateway_translates_the_packets_that_its_routes_select(cloud: Cloud) -> None:
    outside, partner, second, floating = cloud.lab.outside, "100.64.7.1", "100.64.7.220", "100.64.7.10"
    cloud.run(
        *OUTSIDE,
        *INSIDE,
        *EDGE,
        *PUBLIC,
        # Only h1 reaches this physical network. It is on the same wire as the first one.
        "network create partner --external --provider-network-type flat --provider-physical-network rack1",
        f"subnet create partner --network partner --subnet-range 100.64.7.0/24 --gateway {partner} --no-dhcp",
        f"router add gateway edge partner --fixed-ip ip-address={second}",
        *(f"port create {host} --network inside --security-group public" for host in ("h1", "h2")),
    )
    machines = [cloud.start(host, host) for host in ("h1", "h2")]
    outside.run("ip", "address", "add", f"{partner}/24", "dev", BRIDGE)

    def all_are_seen_as(source: str | None, namespace: str, address: str) -> None:
        for each in machines:
            wait_until(
                lambda each=each: seen_as(each, namespace, address) == source, f"{address} sees {source}"
            )

    try:
        all_are_seen_as(second, outside.namespace, partner)
        all_are_seen_as(ROUTER_V4, outside.far, FAR_V4)
        cloud.run(f"router set edge --route destination={FAR_V4}/32,gateway={partner}")
        all_are_seen_as(second, outside.far, FAR_V4)
        cloud.run(f"floating ip create partner --floating-ip-address {floating} --port h1")
        wait_until(partial(machines[0].accepts, outside.far, 80, at=floating), "the floating IP is reached")
        assert seen_as(machines[0], outside.far, FAR_V4) == floating
        cloud.neutron.check()
        cloud.run(
            f"floating ip delete {floating}",
            "router set edge --no-route",
            "router remove gateway edge outside",
        )
        all_are_seen_as(second, outside.far, FAR_V4)
        cloud.neutron.check()
    finally:
        outside.run("ip", "address", "del", f"{partner}/24", "dev", BRIDGE)


def test_a_floating_ip_reaches_a_machine_behind_a_second_router(cloud: Cloud) -> None:
    outside, floating = cloud.lab.outside, "203.0.113.210"
    cloud.run(
        *OUTSIDE,
        *INSIDE,
        *EDGE,
        *PUBLIC,
        "network create deep",
        "subnet create deep --network deep --subnet-range 10.3.1.0/24",
        "router create inner",
        "router add subnet inner deep",
        "port create link --network inside --fixed-ip ip-address=10.0.0.99",
        "router add port inner link",
        "router set inner --route destination=0.0.0.0/0,gateway=10.0.0.1",
        "router set edge --route destination=10.3.1.0/24,gateway=10.0.0.99",
        "port create behind --network deep --security-group public",
    )
    behind = cloud.start("behind", "h2")
    cloud.api.create_ip(
        floating_network_id=cloud.api.find_network("outside").id,
        floating_ip_address=floating,
        port_id=behind.port,
        router_id=cloud.api.find_router("edge").id,
    )
    wait_until(partial(behind.accepts, outside.far, 80, at=floating), "the floating IP is reached")
    assert not behind.accepts(outside.far, 81, at=floating)
    assert seen_as(behind, outside.far, FAR_V4) == floating
    cloud.neutron.check()
    for router in cloud.api.routers():
        cloud.api.update_router(router, routes=[])
