"""The rules that would decide differently about a network after its move from a bridge."""

import pytest
from tests.unit.net.test_firewall import iptables, nft

from plait.net.firewall.listing import Table
from plait.net.firewall.matches import STRANGER, Packet, Unnamed
from plait.net.firewall.moves import Subnet, closes_only_proxy, differences

SUBNET = Subnet("br-0a", "172.18.0.0/16", Unnamed("10.128.0.0/9"))
FORWARD = "type filter hook forward priority filter; policy accept;"
DROPPING = FORWARD.replace("accept", "drop")
EGRESS = 'iifname "plait-host" accept comment "Plait: egress"'


def docker_user(*rules: str) -> list[Table]:
    of_docker = (
        "-A FORWARD -j DOCKER-USER",
        "-A FORWARD -j DOCKER-FORWARD",
        "-A DOCKER-FORWARD -o br-0a -j DROP",
    )
    own = (f"-A DOCKER-USER {rule}" for rule in rules)
    return iptables(*of_docker, *own, chains="DOCKER-USER DOCKER-FORWARD")


@pytest.mark.parametrize(
    ("tables", "effect", "rule"),
    [
        (docker_user(), "", ""),
        (docker_user("-d 172.18.0.2/32 -j DROP"), "opens by subnet", "-d 172.18.0.2/32"),
        (
            docker_user("-d 172.18.0.2/32 -j DROP", "-d 10.0.0.0/8 -m comment --comment x -j DROP"),
            "closes by subnet",
            "10.0",
        ),
        (docker_user("-o br-+ -p tcp --dport 80 -j DROP"), "opens by device", "-o br-+"),
        (docker_user("-o br-+ -p tcp --dport 80 -j DROP", "-o plait-host -p tcp --dport 80 -j DROP"), "", ""),
        (
            docker_user("-s 10.0.0.0/8 -j RETURN", "-p tcp --dport 25 -j DROP"),
            "opens by subnet",
            "--dport 25",
        ),
        (
            iptables("-A INPUT -s 172.16.0.0/12 -j DROP", "-A INPUT -s 10.0.0.0/8 -j ACCEPT"),
            "opens by subnet",
            "172.16",
        ),
        (iptables("-A INPUT -s 172.16.0.0/12 -j DROP", "-A INPUT -s 10.0.0.0/8 -j DROP"), "", ""),
        (iptables("-A INPUT -s 172.16.0.0/12 -j ACCEPT", policy="DROP"), "closes by subnet", "172.16"),
        (iptables("-A INPUT -s 10.0.0.0/8 -j ACCEPT", policy="DROP"), "opens by subnet", "10.0.0.0/8"),
        (iptables("-A INPUT -s 10.200.0.0/16 -j ACCEPT", policy="DROP"), "", ""),
        (iptables("-A INPUT -s 172.17.0.0/16 -j DROP"), "", ""),
        (nft('iifname "br-*" tcp dport 22 drop'), "opens by device", "dport 22"),
        (nft("tcp dport 25 drop", 'iifname "br-*" accept', EGRESS, head=DROPPING), "", ""),
        (nft('iifname "br-*" tcp dport 443 accept', EGRESS, head=DROPPING), "opens by device", "policy drop"),
        (
            nft('iifname "br-*" accept', 'oifname "br-*" accept', EGRESS, head=DROPPING),
            "closes by device",
            "oifname",
        ),
        (nft('oifname "br-0a" ip saddr != @office drop', head=FORWARD), "opens by device", "@office"),
        (nft('oifname "br-0a" oifname vmap @zones', head=FORWARD), "opens by device", "@zones"),
    ],
)
def test_a_move_opens_closes_or_changes_nothing(tables: list[Table], effect: str, rule: str) -> None:
    found = sorted(differences(tables, SUBNET), key=lambda each: not each.opens)
    effects = [
        f"{'opens' if each.opens else 'closes'} by {'device' if each.is_for_device else 'subnet'}"
        for each in found
    ]
    assert effects[:1] == [effect][: bool(effect)]
    assert not rule or rule in found[0].rule


def test_an_input_rule_closes_a_port_that_only_docker_s_proxy_serves() -> None:
    packet = Packet("tcp", 80, "eth0", STRANGER[6], 6, original_port=8080)
    closed = nft("tcp dport 8080 drop")
    assert closes_only_proxy(closed, packet) == "tcp dport 8080 drop"
    assert closes_only_proxy([*closed, *nft(head=DROPPING)], packet) is None
    assert closes_only_proxy([*closed, Table("nft", "ip6 docker-bridges", (6,))], packet) is None
