"""Packets that the kernel refuses to put into a tunnel, because they are marked as encapsulated."""

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.host_uplink.servers import Seen, ask, serving
from tests.lab.policy.conftest import MakeGroup, MakeRule
from tests.lab.policy.probes import address_of

from plait.lab import netns
from plait.lab.streams import TcpStream
from plait.model.security.policy import Direction

pytestmark = pytest.mark.slow

CONNECTIONS = 6
"""From the second on, a connection may open past the switch."""


def retransmitted_syns(namespace: str) -> int:
    def read() -> list[list[str]]:
        with open("/proc/thread-self/net/netstat") as file:
            return [line.split() for line in file if line.startswith("TcpExt:")]

    return int(dict(zip(*netns.inside(namespace, read), strict=True))["TCPSynRetrans"])


def test_a_filtered_endpoint_forwards_from_a_tunnel_into_a_tunnel(
    network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule, family: int
) -> None:
    of, guarded = network(), group()
    middle = endpoint(of, "h1", groups=(guarded.id,))
    client, server = endpoint(of, "h2"), endpoint(of, "h2")
    rule(guarded, Direction.INGRESS)
    front, back = address_of(middle, family), address_of(server, family)
    netns.configure(middle.namespace, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
    middle.exec(
        "nft",
        f"""table {"ip" if family == 4 else "ip6"} nat {{
            chain in {{ type nat hook prerouting priority -100; tcp dport {{ 80, 5001 }} dnat to {back}; }}
            chain out {{ type nat hook postrouting priority 100; meta l4proto tcp masquerade; }}
        }}""",
    )
    with serving(server.namespace, "server", 80):
        assert ask(client.namespace, front, 80) == Seen("server", front)
        before = retransmitted_syns(client.namespace)
        for _ in range(CONNECTIONS):
            assert ask(client.namespace, front, 80) == Seen("server", front)
        assert retransmitted_syns(client.namespace) == before
    sending = TcpStream(client.namespace, server.namespace, front, chunk_bytes=1 << 15, behind=(back, 5001))
    assert sending.start().wait_received(1 << 20, timeout_s=30) & sending.stop().whole


def test_endpoints_run_a_tunnel_of_their_own(network: MakeNetwork, endpoint: MakeEndpoint) -> None:
    of = network()
    one, other = endpoint(of, "h1"), endpoint(of, "h2")
    for number, (end, far) in enumerate(((one, other), (other, one)), start=1):
        link = f"link add own type vxlan id 7 dstport 8472 remote {far.v4} dev eth0"
        netns.ip_batch(
            [link, f"addr add 192.0.2.{number}/24 dev own", "link set own up"], namespace=end.namespace
        )
    sending = TcpStream(one.namespace, other.namespace, "192.0.2.2", chunk_bytes=1 << 15)
    assert sending.start().wait_received(1 << 20, timeout_s=30) & sending.stop().whole
