"""The rule of a firewall that drops a packet is found, with the command that lets the packet pass."""

import random

import pytest

from plait.net.firewall.listing import Table, of_iptables, of_nft
from plait.net.firewall.matches import Packet
from plait.net.firewall.openings import Opening, blocks, commands
from plait.net.firewall.rules import drops

VXLAN = Packet("udp", 7948, "eth0")
IN_MESH = Packet("udp", 7948, "wg-0a1b2c3d", "100.64.0.2")
DROP = "-A INPUT -p udp -m udp --dport 7948 -j DROP"
RANGE = "-A INPUT -p udp -m multiport --dports 53,7000:8000 -j REJECT"
POLICY = ":INPUT DROP"
BY_DEFAULT = "type filter hook input priority filter; policy drop;"
TAILSCALE = "-A ts-input -s 100.64.0.0/10 ! -i tailscale0 -j DROP"


def iptables(*rules: str, policy: str = "ACCEPT", chains: str = "") -> list[Table]:
    heads = [
        f":INPUT {policy} [0:0]",
        ":FORWARD DROP [0:0]",
        *(f":{each} - [0:0]" for each in chains.split()),
    ]
    return list(of_iptables("iptables", "\n".join(["*filter", *heads, *rules, "COMMIT"])))


def nft(*rules: str, head: str = "type filter hook input priority filter; policy accept;") -> list[Table]:
    return of_nft(
        "\n".join(
            [
                "table inet filter {",
                "set open {",
                "type inet_service",
                "}",
                "chain input {",
                head,
                *rules,
                "}",
                "}",
            ]
        )
    )


def rules_against(tables: list[Table], packet: Packet) -> str:
    return "\n".join(each.rule for each in drops(tables, packet))


@pytest.mark.parametrize(
    ("tables", "expected"),
    [
        (iptables(DROP), DROP),
        (iptables(RANGE), RANGE),
        (iptables(), ""),
        (iptables(DROP.replace("7948", "17948")), ""),
        (iptables(DROP.replace("dport", "sport")), ""),
        (iptables(DROP.replace("udp", "tcp")), ""),
        (iptables(DROP.replace("DROP", "ACCEPT"), DROP), ""),
        (iptables("-A INPUT -p tcp --dport 7948 -j ACCEPT", policy="DROP"), POLICY),
        (iptables("-A INPUT -i lo -j ACCEPT", policy="DROP"), POLICY),
        (iptables("-A INPUT -i eth+ -j ACCEPT", policy="DROP"), ""),
        (iptables("-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT", policy="DROP"), POLICY),
        (iptables("-A INPUT -s 192.0.2.0/24 -p udp -m udp --dport 7948 -j ACCEPT", policy="DROP"), ""),
        (
            iptables('-A INPUT -m comment --comment "accept -j ACCEPT" -j DROP'),
            '-A INPUT -m comment --comment "accept -j ACCEPT" -j DROP',
        ),
        (nft("udp dport { 22, 7940-7950 } drop"), "udp dport { 22, 7940-7950 } drop"),
        (nft("udp dport != 7948 drop"), ""),
        (nft(head=BY_DEFAULT), BY_DEFAULT),
        (
            nft("ct state invalid drop", "udp dport 7948 counter packets 1 bytes 9 accept", head=BY_DEFAULT),
            "",
        ),
        (
            nft("tcp dport 22 accept", 'log prefix "drop " reject with icmpx admin-prohibited'),
            'log prefix "drop " reject with icmpx admin-prohibited',
        ),
        (nft(head=BY_DEFAULT.replace("input", "forward")), ""),
        (
            nft("ct state vmap { established : accept, new : drop }"),
            "ct state vmap { established : accept, new : drop }",
        ),
        (nft("ip6 saddr != ::1 udp dport 7948 drop"), ""),
        (nft("tcp dport != 22 drop"), ""),
        (nft("th dport { 0x1f0c [invalid type] } drop"), "th dport { 7948 } drop"),
        (nft("udp dport > 7948 drop"), ""),
        (nft("meta l4proto udp jump {", "udp dport 7948 drop", "}", "accept"), "udp dport 7948 drop"),
        (nft("meta l4proto tcp jump {", "drop", "}", "reject"), "reject"),
    ],
)
def test_the_first_rule_that_matches_decides_and_else_the_policy(tables: list[Table], expected: str) -> None:
    assert rules_against(tables, VXLAN) == expected


@pytest.mark.parametrize(
    "rule", ["-A INPUT -p gre -j DROP", "-A INPUT -p 47 -j DROP", "meta l4proto gre drop"]
)
def test_gre_is_found_by_its_protocol(rule: str) -> None:
    tables = iptables(DROP, rule) if rule.startswith("-A") else nft("udp dport 7948 drop", rule)
    assert rules_against(tables, Packet("gre")) == rule


def test_a_rule_that_drops_by_source_is_overridden_ahead_of_it_although_the_host_has_ufw() -> None:
    tables = iptables(
        "-A INPUT -j ts-input",
        "-A INPUT -j ufw-before-input",
        "-A ts-input -s 100.115.92.0/23 ! -i tailscale0 -j RETURN",
        TAILSCALE,
        policy="DROP",
        chains="ts-input ufw-before-input",
    )
    assert rules_against(tables, IN_MESH) == TAILSCALE
    needs = {Opening(device="wg-0a1b2c3d"): [IN_MESH], Opening("udp", 7952): [Packet("udp", 7952, "eth0")]}
    assert list(commands(blocks(tables, needs))) == [
        "iptables -I ts-input 2 -i wg-0a1b2c3d -j ACCEPT",
        "ufw allow in 7952/udp comment Plait",
    ]


def test_a_rule_against_sources_at_another_device_does_not_concern_the_mesh() -> None:
    assert rules_against(nft('iifname "eth0" ip saddr { 10.0.0.0/8, 100.64.0.0/10 } drop'), IN_MESH) == ""


@pytest.mark.ci
def test_any_listing_yields_its_own_lines_or_none() -> None:
    chance = random.Random(1)
    words = [
        *f"{DROP} {RANGE} {TAILSCALE} {{ }} - : ² != ip saddr jump input -j INPUT".split(),
        *["goto", "vmap", "@a", ",", "-g", "return"],
        "9" * 5000,
        "\n",
        "\n-A INPUT",
    ]
    for _ in range(300):
        lines = " ".join(chance.choices(words, k=30)).splitlines()
        for tables in (iptables(*lines), nft(*lines)):
            assert {each.rule.strip() for each in drops(tables, IN_MESH)} <= set(map(str.strip, lines))
