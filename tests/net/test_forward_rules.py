"""Other programs' forward chains pass the host uplink: real rules, and real packets across a namespace."""

import os
import subprocess
from collections.abc import Iterator

import pytest
from tests.net.conftest import run

from plait.net.firewall import listing
from plait.net.firewall.rules import Packet, forward_drops
from plait.net.host_uplink import firewalls
from plait.net.host_uplink.link import DEVICE
from plait.net.namespaces import inside

HOST, ENDPOINT, FAR = (f"forward-{os.getpid()}-{of}" for of in ("host", "endpoint", "far"))
REJECT = "-A FORWARD -j REJECT --reject-with icmp-host-prohibited"
MISPLACED = [f"-A FORWARD {flag} {DEVICE} -j ACCEPT" for flag in ("-i", "-o")]
UFW = ["-N ufw-reject", "-A ufw-reject -j REJECT", "-A FORWARD -j ufw-reject", "-P FORWARD DROP"]


@pytest.fixture(autouse=True)
def _hosts() -> Iterator[None]:
    for name in (HOST, ENDPOINT, FAR):
        run("ip", "netns", "add", name)
    try:
        for device, peer, prefix in ((DEVICE, ENDPOINT, "10.0.0"), ("eth0", FAR, "192.0.2")):
            sh(f"""ip link add {device} up type veth peer name eth0 netns {peer}
                ip address add {prefix}.1/24 dev {device}; ip -n {peer} address add {prefix}.2/24 dev eth0
                ip -n {peer} link set eth0 up; ip -n {peer} route add default via {prefix}.1""")
        sh("sysctl -w net.ipv4.ip_forward=1")
        yield
    finally:
        for name in (HOST, ENDPOINT, FAR):
            run("ip", "netns", "del", name)


def sh(commands: str) -> str:
    return run("ip", "netns", "exec", HOST, "sh", "-ec", commands)


def passes() -> bool:
    """Return whether a ping passes, and check that the doctor's estimate agrees."""
    ping = ["ip", "netns", "exec", ENDPOINT, "ping", "-c1", "192.0.2.2"]
    is_refused = bool(subprocess.run(ping, capture_output=True, check=False).returncode)
    assert any(forward_drops(inside(HOST, listing.read), Packet("tcp", 443, DEVICE), "eth0")) == is_refused
    return not is_refused


@pytest.mark.parametrize(
    ("tool", "rules"),
    [
        ("iptables-nft", [REJECT]),
        ("iptables-nft", [REJECT, *MISPLACED]),
        (
            "iptables-nft",
            [f"{REJECT} -m comment --comment 'the rest'", "-A FORWARD -o docker0 -j DOCKER-USER"],
        ),
        ("iptables-nft", [*UFW, *MISPLACED]),
        ("iptables-legacy", [REJECT, *MISPLACED]),
    ],
)
def test_the_rules_come_between_docker_user_and_the_first_refusal(tool: str, rules: list[str]) -> None:
    sh("\n".join(f"{tool} -w {each}" for each in ("-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", *rules)))
    assert not passes()
    for _ in range(2):
        inside(HOST, firewalls.open_all)
    assert passes()
    assert sh(f"{tool} -w -S").count(DEVICE) == 2
    sh(f"{tool} -w -A DOCKER-USER -j REJECT")
    inside(HOST, firewalls.open_all)
    assert not passes()
    inside(HOST, firewalls.close_all)
    assert DEVICE not in sh(f"{tool} -w -S")
