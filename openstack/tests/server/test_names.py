"""Guests ask the DNS server of their lease."""

import dns.reversename

from plait.lab import netns
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud
from tests.cloud.names import expect
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server


def test_names_work_in_every_kind_of_subnet_and_a_closed_network_forwards_none(cloud: Cloud) -> None:
    api, outside_name = cloud.api, OWN_NAMES[0]
    inside = api.create_network(dns_domain="team.example.").id
    subnet = api.create_subnet(network_id=inside, ip_version=4, cidr="10.0.0.0/24")
    web, db = cloud.machine(inside, "h1", dns_name="web"), cloud.machine(inside, "h2", dns_name="db")
    place = {"provider_network_type": "flat", "provider_physical_network": "out"}
    provider = api.create_network(is_router_external=True, **place).id
    api.create_subnet(network_id=provider, ip_version=4, cidr="203.0.113.0/24")

    def finds_db() -> None:
        expect(web, "db.cloud.example", db.address)
        expect(web, "db.team.example", db.address)
        expect(web, str(dns.reversename.from_address(db.address)), "db.cloud.example.", "PTR")
        expect(web, "db.h2.plait.internal", "NXDOMAIN")

    with dns_server(netns.RUN_NETNS / cloud.lab.host("h1").namespace):
        finds_db()
        expect(web, outside_name, "REFUSED")
        router = api.create_router(external_gateway_info={"network_id": provider})
        api.add_interface_to_router(router, subnet.id)
        expect(web, outside_name, OWN_ANSWER)
        expect(cloud.machine(provider, "h1"), outside_name, OWN_ANSWER)

    def lease(server: str, expected: list[str]) -> None:
        api.update_subnet(subnet, dns_nameservers=[server])
        wait_until(
            lambda: web.boot() or web.dns_servers == expected, f"the lease has {expected}", timeout_s=30
        )

    with dns_server(netns.RUN_NETNS / db.namespace) as clients:
        lease(db.address, [db.address])
        finds_db()
        expect(web, outside_name, OWN_ANSWER)
        assert clients == {web.address}
    lease("0.0.0.0", [])
