"""One cloud with Octavia for all tests. After each, Plait equals both, and the load balancers are deleted."""

import os
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from plait.intent import Intent
from plait.lab.errors import CommandError
from plait.lab.host import PHYSICAL
from plait.lab.waiting import wait_until
from tests.cloud import cloud as clouds
from tests.cloud.cloud import PROJECT, Cloud
from tests.cloud.machine import Machine
from tests.cloud.octavia import Octavia


class Site(NamedTuple):
    """Two subnets behind a router. `client` and `a` are in `front` on h1, `b` is in the other on h2."""

    cloud: Cloud
    octavia: Octavia
    front: str
    client: Machine
    a: Machine
    b: Machine


@pytest.fixture(scope="session")
def built() -> Iterator[Site]:
    with clouds.running(f"lb{os.getpid()}") as cloud:
        octavia = Octavia(cloud)
        octavia.run()
        api = cloud.api
        physical = {"provider_network_type": "flat", "provider_physical_network": PHYSICAL}
        outside = api.create_network(name="outside", is_router_external=True, **physical).id
        pool = [{"start": "203.0.113.100", "end": "203.0.113.199"}]
        api.create_subnet(
            name="outside", network_id=outside, ip_version=4, cidr="203.0.113.0/24", allocation_pools=pool
        )
        router = api.create_router(external_gateway_info={"network_id": outside})
        front, back = (
            api.create_subnet(network_id=api.create_network().id, ip_version=4, cidr=prefix)
            for prefix in ("10.0.0.0/24", "10.0.1.0/24")
        )
        for subnet in (front, back):
            api.add_interface_to_router(router, subnet=subnet.id)
        group = api.create_security_group(name="servers").id
        for protocol in ("tcp", "udp", "sctp"):
            ports = {"port_range_min": 7000, "port_range_max": 7009}
            api.create_security_group_rule(
                security_group_id=group, direction="ingress", protocol=protocol, **ports
            )
        places = ((front, "h1"), (front, "h1"), (back, "h2"))
        machines = (cloud.machine(each.network_id, host, security_group_ids=[group]) for each, host in places)
        yield Site(cloud, octavia, front.id, *machines)


@pytest.fixture
def site(built: Site) -> Iterator[Site]:
    yield built
    wait_equal(built)
    built.octavia.empty()
    assert (
        built.cloud.lab.frontend.run(lambda each: Intent(each.store, project=PROJECT).services.list()) == []
    )


def wait_equal(site: Site) -> None:
    """Wait until `sync --check` of both drivers is empty."""
    for check in (site.octavia.check, site.cloud.neutron.check):

        def is_equal(check=check) -> bool:
            try:
                check()
            except CommandError as error:
                print(error)
                return False
            return True

        wait_until(is_equal, "Plait has what Octavia and Neutron have", timeout_s=60)
