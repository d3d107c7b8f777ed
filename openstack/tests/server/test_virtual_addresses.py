"""Addresses that ports share as allowed address pairs: the driver's queries on MariaDB, judged by packets."""

from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.cloud.machine import Machine
from tests.server.conftest import MakeNetwork
from tests.server.test_commands import INSIDE, OUTSIDE

VIRTUAL, FLOATING = "10.0.0.250", "203.0.113.212"


def test_a_floating_ip_follows_the_holders_of_a_virtual_address(cloud: Cloud) -> None:
    """The floating IP exists first, and then one holder replaces the other, as in a failover of Octavia."""
    cloud.run(
        *OUTSIDE,
        *INSIDE,
        "router create edge --external-gateway outside",
        "router add subnet edge inside",
        "security group create public",
        "security group rule create public --protocol icmp",
        f"port create virtual --network inside --fixed-ip ip-address={VIRTUAL}",
        f"floating ip create outside --floating-ip-address {FLOATING} --port virtual",
    )
    inside, public = cloud.api.find_network("inside").id, cloud.api.find_security_group("public").id

    def holder(host: str) -> Machine:
        pairs = [{"ip_address": VIRTUAL}]
        return cloud.machine(inside, host, security_group_ids=[public], allowed_address_pairs=pairs)

    def take_over(machine: Machine) -> None:
        machine.exec("ip", "address", "add", f"{VIRTUAL}/24", "dev", "eth0")

        def answers() -> bool:
            machine.exec("busybox", "arping", "-U", "-c", "1", "-I", "eth0", VIRTUAL)
            return Pinger(cloud.lab.outside.far, [FLOATING]).is_answered(tries=2)

        wait_until(answers, "the holder answers at the floating IP")

    first = holder("h1")
    take_over(first)
    second = holder("h2")
    cloud.machines.remove(first)
    first.delete()
    cloud.api.delete_port(first.port)
    take_over(second)
    cloud.neutron.check()


def test_a_port_closes_while_another_port_has_the_address_of_its_pair(
    cloud: Cloud, network: MakeNetwork
) -> None:
    web = network("10.0.0.0/24")
    client = cloud.machine(web, "h1", fixed_ips=[{"ip_address": VIRTUAL}])
    server = cloud.machine(web, "h2")
    assert client.reaches(server.address)
    pairs = [{"ip_address": VIRTUAL}, {"ip_address": "10.0.0.251", "mac_address": client.mac}]
    cloud.api.update_port(server.port, allowed_address_pairs=pairs)
    closed = cloud.api.create_security_group(name="closed").id
    cloud.api.update_port(server.port, security_group_ids=[closed])
    wait_until(lambda: not client.reaches(server.address), "the new security group admits no ping")
    cloud.neutron.check()
