"""The commands for a plain firewall work when pasted: real rules, and real packets between two namespaces."""

import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.net.conftest import run

from plait.cluster.machine.firewall import Firewall
from plait.net.devices.namespaces import inside
from plait.net.firewall.matches import Packet
from plait.net.firewall.openings import Needs, Opening

HOST, PEER = (f"firewall-{os.getpid()}-{of}" for of in ("host", "peer"))
MESH = "wg-0a1b2c3d"
WAYS = {"192.0.2.1": 7952, "100.64.0.1": 7948}
"""The host's addresses on the underlay and in the mesh, each with a UDP port."""
NEEDS: Needs = {
    Opening("udp", 7952): [Packet("udp", 7952, "eth0")],
    Opening(device=MESH): [Packet("udp", 7948, MESH, "100.64.0.2")],
}
_CHAIN = "nft 'table inet filter {{ chain input {{ type filter hook input priority 0; {}; }}; }}'"


@pytest.fixture(autouse=True)
def _hosts() -> Iterator[None]:
    for name in (HOST, PEER):
        run("ip", "netns", "add", name)
    try:
        for device, address in zip(("eth0", MESH), WAYS, strict=True):
            sh(f"""ip link add {device} up type veth peer name {device} netns {PEER}
                ip address add {address}/24 dev {device}; ip link set lo up
                ip -n {PEER} address add {address[:-1]}2/24 dev {device}
                ip -n {PEER} link set {device} up""")
        yield
    finally:
        for name in (HOST, PEER):
            run("ip", "netns", "del", name)


def sh(commands: str) -> str:
    return run("ip", "netns", "exec", HOST, "sh", "-ec", commands)


def passes(address: str, port: int, patience_s: float) -> bool:
    def udp() -> socket.socket:
        return socket.socket(type=socket.SOCK_DGRAM)

    with inside(HOST, udp) as receiver, inside(PEER, udp) as sender:
        receiver.bind((address, port))
        receiver.settimeout(patience_s)
        sender.sendto(b"probe", (address, port))
        try:
            return receiver.recv(9) == b"probe"
        except TimeoutError:
            return False


@pytest.mark.parametrize(
    ("rules", "count"),
    [
        (_CHAIN.format("policy drop; ct state established,related accept; iif lo accept"), 2),
        (_CHAIN.format("udp dport { 53, 7952 } accept; counter reject"), 1),
        ("iptables -P INPUT DROP; iptables -A INPUT -p udp -m multiport --dports 53,7952 -j ACCEPT", 1),
        ("iptables -A INPUT -p tcp --dport 22 -j ACCEPT; iptables -A INPUT -j REJECT", 2),
        ("iptables-legacy -P INPUT DROP", 2),
        (f"iptables -P INPUT DROP; {_CHAIN.format('policy drop')}", 4),
        (
            "iptables -N ts-input; iptables -I INPUT -j ts-input; "
            "iptables -A ts-input -s 100.64.0.0/10 ! -i tailscale0 -j DROP",
            1,
        ),
    ],
    ids=[
        "nft",
        "nft with the port",
        "iptables with the port",
        "reject",
        "legacy",
        "two firewalls",
        "tailscale",
    ],
)
def test_the_printed_commands_open_all_that_is_needed_and_no_more(
    tmp_path: Path, rules: str, count: int
) -> None:
    def missing() -> list[str]:
        return inside(HOST, lambda: Firewall(tmp_path, print).missing(NEEDS))

    sh(rules)
    assert not passes("100.64.0.1", 7948, 0.1)
    commands = missing()
    assert len(commands) == count
    sh("\n".join(commands))
    assert all(passes(address, port, 10) for address, port in WAYS.items())
    assert missing() == []
    assert "tailscale" in rules or not passes("192.0.2.1", 7948, 0.1)
