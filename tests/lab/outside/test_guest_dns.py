"""A cloud's guest, in a subnet that names a DNS server outside."""

import signal
import socket
from collections.abc import Iterator

import dns.message
import pytest
from tests.lab.conftest import lab_name
from tests.lab.outside.north_south import FAR, Tenant, tracked
from tests.lab.outside.ways import external

from plait.intent import Intent
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=1, outside=True) as lab:
        lab.start_agents()
        yield lab


def udp_socket(namespace: str, like: str) -> socket.socket:
    family = socket.AF_INET6 if ":" in like else socket.AF_INET
    opened = netns.inside(namespace, lambda: socket.socket(family, socket.SOCK_DGRAM))
    opened.settimeout(1)
    return opened


def finds_itself(guest: Endpoint, server: str) -> bool:
    with udp_socket(guest.namespace, server) as client:
        client.connect((server, 53))
        client.send(dns.message.make_query(guest.name, "A").to_wire())
        try:
            return socket.inet_aton(guest.v4) in client.recv(512)
        except OSError:
            return False


def reaches(lab: Lab, guest: Endpoint, server: str) -> bool:
    """Whether the server gets a query unchanged, and the guest its answer."""
    query = dns.message.make_query("example.org", "A").to_wire()
    with udp_socket(guest.namespace, server) as client, udp_socket(lab.outside.far, server) as serving:
        serving.bind((server, 53))
        client.connect((server, 53))
        client.send(query)
        try:
            received, sender = serving.recvfrom(512)
            serving.sendto(b"answer", sender)
            return (received, client.recv(512)) == (query, b"answer")
        except TimeoutError:
            return False


def test_the_host_answers_for_neighbours_and_other_queries_follow_the_guests_rules(lab: Lab) -> None:
    tenant = Tenant(lab, external(lab))
    lab.frontend.run(lambda intent: intent.groups.create("open"))
    lab.frontend.run(lambda intent: intent.groups.create("shut", egress=Action.DENY))
    guest, closed = tenant.endpoint("h1", groups=("open",)), tenant.endpoint("h1", groups=("shut",), last=11)

    async def as_neutron(intent: Intent) -> None:
        for subnet in await intent.subnets.list(tenant.network):
            await intent.subnets.set(subnet.id, dns=(FAR[subnet.version],))
        for end in (guest, closed):
            await intent.ports.set(end.record.port, tenant="t")

    def check(server: str) -> None:
        wait_until(lambda: finds_itself(guest, server) and finds_itself(closed, server), "the host answers")
        wait_until(lambda: reaches(lab, guest, server), "the server answers")
        assert not reaches(lab, closed, server)

    lab.frontend.run(as_neutron)
    for server in FAR.values():
        check(server)
    assert lab.differences() == {}
    assert sum("dport=54)" in connection for connection in tracked(guest.host)) == 4
    guest.host.kill_agent(signal.SIGKILL)
    check(FAR[4])
