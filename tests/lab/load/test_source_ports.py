"""The status warns while the switch's SNAT still has a source port for each connection."""

import os
import socket

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import problems

from plait.intent import Intent, egress
from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.skipif(
    "PROCESSOR_TIME" not in os.environ,
    reason="the tracker's size is global, and this kernel is not that of scripts/kernel",
)
PORTS = 28_232
WARNING = f"SNAT has used most of its {PORTS:,} source ports"


async def create_network(intent: Intent) -> None:
    uplink = await egress.enable_host_uplink(intent.store)
    network = await intent.networks.create("web", subnets=("10.0.0.0/24",))
    await egress.connect(intent, network, router=None, external=uplink.id)


def test_the_status_warns_before_a_connection_lacks_a_source_port() -> None:
    def send(ports: range) -> None:
        """A datagram that is lost ends the test."""
        for port in ports:
            with socket.socket(type=socket.SOCK_DGRAM) as sender:
                sender.bind(("", port))
                sender.sendto(b"x", (FAR_V4, 7000))
            server.recv(1)

    with Lab.up(lab_name(), hosts=1, provider=True, cluster=True) as lab:
        lab.frontend.run(create_network)
        lab.start_agents()
        host, client = lab.host("h1"), lab.endpoint("client", network="web", host="h1")
        netns.ip_batch(["route add default via 10.0.0.1"], namespace=client.namespace)
        wait_until(lambda: client.reaches(FAR_V4), "the client has egress", timeout_s=60)
        host.run("sysctl", "net.netfilter.nf_conntrack_udp_timeout=600")
        with netns.inside(lab.provider.far, lambda: socket.socket(type=socket.SOCK_DGRAM)) as server:
            server.bind((FAR_V4, 7000))
            server.settimeout(30)
            netns.inside(client.namespace, lambda: send(range(2000, 2000 + PORTS * 4 // 7)))
            assert WARNING not in problems(host)
            netns.inside(client.namespace, lambda: send(range(30_000, 30_000 + PORTS // 16)))
        wait_until(lambda: WARNING in problems(host), "the status warns", timeout_s=180, every_s=5)
        assert f"to {FAR_V4} port 7000" in problems(host)
