"""Connections whose endpoints only listen, while a router gets further gateway hosts."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product

import pytest
from tests.lab.conftest import lab_name
from tests.lab.outside.north_south import FAR, VERSIONS, Tenant
from tests.lab.outside.test_network_nodes import connect
from tests.lab.outside.ways import external

from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.routing.external import V6Egress

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=3, outside=True) as lab:
        lab.start_agents()
        yield lab


def test_a_server_reaches_its_clients_after_their_gateway_host_has_become_a_standby(lab: Lab) -> None:
    internet = external(lab)
    tenant = Tenant(lab, internet, hosts=("h3",))
    ends = [tenant.endpoint(host, last=last) for last, host in enumerate(lab.hosts, 10)]
    mac = lab.frontend.run(lambda intent: intent.routers.get(tenant.router)).gateway.mac

    def use_gateway_hosts(*hosts: str) -> None:
        options = {"v6": V6Egress.NAT66, "hosts": hosts, "may_change": True}
        lab.frontend.run(lambda intent: intent.gateways.set(tenant.router, internet.id, **options))
        wait_until(lambda: not lab.differences(), f"the gateway hosts are {hosts}")

    for order in (("h1", "h2", "h3"), ("h1", "h3", "h2"), ("h2", "h1", "h3")):
        use_gateway_hosts("h3")
        for end, address in product(ends, FAR.values()):
            wait_until(lambda end=end, to=address: end.ping(to, count=1).lost == 0, f"{end.name} has egress")
        with ExitStack() as sockets:
            connections = [
                connect(sockets, lab.outside.far, *each, socket.SOCK_STREAM)
                for each in product(ends, VERSIONS)
            ]
            use_gateway_hosts(*order)
            wait_until(
                lambda first=order[0]: mac in lab.outside.run("bridge", "fdb", "show", "brport", first),
                "the first gateway host has the router's MAC",
            )
            for client, server in connections:
                client.settimeout(20)
                server.send(b"x")
                assert client.recv(1) == b"x"
