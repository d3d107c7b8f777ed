"""Situations that ML2/OVN handles by switching: gateways, provider VLANs and unknown addresses."""

from functools import partial

from plait.lab.host import PHYSICAL
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.server.conftest import MakeNetwork


def test_a_machine_is_its_subnets_gateway(cloud: Cloud, network: MakeNetwork) -> None:
    lan = network("10.2.0.0/24")
    firewall = cloud.machine(
        lan, "h1", fixed_ips=[{"ip_address": "10.2.0.1"}], is_port_security_enabled=False
    )
    firewall.exec("ip", "address", "add", "192.0.2.7", "dev", "lo")
    wait_until(
        partial(cloud.machine(lan, "h2").reaches, "192.0.2.7"), "the address behind the gateway answers"
    )
    cloud.neutron.check()


def test_the_default_group_admits_its_members_from_another_provider_network(cloud: Cloud) -> None:
    """Two linked machines stand in for the physical router."""
    members, routers = [], []
    for number in (1, 2):
        place = {"provider_physical_network": PHYSICAL, "provider_segmentation_id": 1200 + number}
        id = cloud.api.create_network(provider_network_type="vlan", **place).id
        cloud.api.create_subnet(network_id=id, ip_version=4, cidr=f"10.{number}.0.0/24")
        members.append(cloud.machine(id, f"h{number}"))
        gateway = [{"ip_address": f"10.{number}.0.1"}]
        routers.append(cloud.machine(id, "h1", fixed_ips=gateway, is_port_security_enabled=False))
    one, two = routers
    link = ("link", "add", "link0", "type", "veth", "peer", "name", "link0", "netns", two.namespace)
    one.exec("ip", *link)
    for own, other, router in ((1, 2, one), (2, 1, two)):
        router.exec("sysctl", "-qw", "net.ipv4.ip_forward=1")
        router.exec("ip", "address", "add", f"192.0.2.{own}/24", "dev", "link0")
        router.exec("ip", "link", "set", "link0", "up")
        router.exec("ip", "route", "add", f"10.{other}.0.0/24", "via", f"192.0.2.{other}")
    wait_until(partial(members[0].reaches, members[1].address), "the members reach each other")
    cloud.neutron.check()


def test_machines_reach_addresses_that_neutron_does_not_know(cloud: Cloud, network: MakeNetwork) -> None:
    lan = network("10.5.0.0/24")
    holder = cloud.machine(lan, "h1", allowed_address_pairs=[{"ip_address": "10.5.0.192/28"}])
    holder.exec("ip", "address", "add", "10.5.0.200/24", "dev", "eth0")
    wait_until(partial(cloud.machine(lan, "h2").reaches, "10.5.0.200"), "the address of the pair answers")
    ends = [cloud.machine(lan, host, is_port_security_enabled=False) for host in ("h1", "h2")]
    for number, end in enumerate(ends, 1):
        end.exec("ip", "address", "add", f"172.20.0.{number}/24", "dev", "eth0")
    wait_until(partial(ends[0].reaches, "172.20.0.2"), "the foreign address answers")
    cloud.neutron.check()
