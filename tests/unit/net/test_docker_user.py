"""The rules of DOCKER-USER that miss Plait's containers."""

import random

import pytest

from plait.net.firewall.docker_user import bridges, closing_rules, missing_translated, only_for_bridges
from plait.net.firewall.listing import of_iptables, of_nft

SUBNET = "10.200.1.0/24"


def closing(*rules: str) -> list[str]:
    lines = ["*filter", ":DOCKER-USER - [0:0]", ":deny - [0:0]", ":unused - [0:0]", *rules, "COMMIT"]
    return closing_rules(of_iptables("iptables", "\n".join(lines)), SUBNET)


@pytest.mark.parametrize(
    ("rule", "misses_translated", "misses_routed"),
    [
        ("-d 10.0.0.0/8 -j DROP", True, False),
        ("-s 10.200.1.7/32 -j deny", True, False),
        ("-p tcp -m multiport --dports 22,5000:6000 -j REJECT", True, False),
        ("-d 172.16.0.0/12 -j DROP", False, True),
        ("-i eth0 -o br-+ -j DROP", False, True),
        ("-d 172.17.0.0/16 -j DROP", False, False),
        ("-d 10.0.0.0/8 -j RETURN", False, False),
        ("! -s 10.0.0.0/8 -i eth0 -j DROP", False, False),
        ('-s 192.0.2.1/32 -m comment --comment "not -d 10.0.0.0/8 " -j DROP', False, False),
    ],
)
def test_a_rule_misses_by_its_address_port_or_device(
    rule: str, misses_translated: bool, misses_routed: bool
) -> None:
    rules = closing(f"-A DOCKER-USER {rule}", "-A unused -d 10.0.0.0/8 -j DROP")
    assert any(missing_translated(rules, SUBNET, [5432])) == misses_translated
    assert any(only_for_bridges(rules, SUBNET)) == misses_routed


def test_a_rule_for_the_subnet_in_a_further_chain_ends_the_warning() -> None:
    rules = (
        "-A DOCKER-USER -d 172.16.0.0/12 -j DROP",
        "-A DOCKER-USER -j deny",
        f"-A deny -d {SUBNET} -j DROP",
    )
    assert not any(only_for_bridges(closing(*rules), SUBNET))


def test_random_words_yield_only_rules_of_the_input() -> None:
    words = [
        "-d",
        "-s",
        "!",
        "-j",
        "deny",
        "DOCKER-USER",
        "DROP",
        "--dport",
        "1:",
        '"',
        "::/0",
        "10.0.0.0/255.0.255.0",
        SUBNET,
    ]
    for chance in map(random.Random, range(500)):
        given = [" ".join(["-A", chain, *chance.choices(words, k=12)]) for chain in ("DOCKER-USER", "deny")]
        rules = closing(*given)
        assert {*missing_translated(rules, SUBNET, [1]), *only_for_bridges(rules, SUBNET)} <= set(given)


def test_the_bridges_are_found_in_both_of_docker_s_backends() -> None:
    saved = "*filter\n:DOCKER-BRIDGE -\n-A DOCKER-BRIDGE -o lan0 -j DOCKER\nCOMMIT"
    listed = "table ip docker-bridges {\nchain filter-forward-in__lan1 {\n}\n}"
    assert bridges([*of_iptables("iptables", saved), *of_nft(listed)]) == {"lan0", "lan1"}
