"""Bans and limits are no faults, cost no parsing, and outlast every printed remedy."""

from random import Random

import pytest
from tests.unit.net.test_firewall import iptables, nft
from tests.unit.net.test_moves import FORWARD, SUBNET, docker_user

from plait.agent.host_uplink.missed_rules import ContainerSubnet, missed_rule
from plait.net.firewall import address_lists, closures, forward_rules, matches, moves
from plait.net.firewall.matches import STRANGER, Packet
from plait.net.firewall.openings import Opening, blocks, commands
from plait.net.firewall.rules import decisions, drops

HTTPS = Packet("tcp", 443, "eth0")
TO_HTTPS = "-p tcp -m tcp --dport 443"


def egress_faults(tables):
    return list(closures.of_egress(tables, forward_rules.egress("172.18.0.0/16", "eth0")))


def bans(count, shape="-s {}/32 -j REJECT"):
    return [shape.format(f"11.0.{number >> 8}.{number & 255}") for number in range(count)]


@pytest.mark.parametrize(
    ("match", "closes"),
    [
        ("-m set --match-set bans src", False),
        ("-s 11.0.0.7/32", False),
        ("-m connlimit --connlimit-above 100 --connlimit-mask 32 --connlimit-saddr", False),
        ("-m recent --update --seconds 30 --hitcount 6 --name DEFAULT", False),
        ("ip saddr @addr-set-web", False),
        ("limit rate over 10/second", False),
        ("ct count over 100", False),
        ("-m set ! --match-set office src", True),
        ("--tcp-flags FIN,SYN,RST,ACK SYN", True),
        ("ip saddr != @office", True),
        ("counter", True),
    ],
)
def test_only_a_refusal_of_ordinary_clients_closes_a_port(match, closes):
    if match.startswith("-"):
        rule = f"{TO_HTTPS} {match} -j REJECT"
        forward, incoming = docker_user(rule), iptables(f"-A INPUT {rule}")
    else:
        rule = f"tcp dport 0-65535 {match} reject"
        forward, incoming = nft(rule, head=FORWARD), nft(rule)
    assert any(rule in fault.text for fault in egress_faults(forward)) == closes
    assert any(drops(incoming, HTTPS)) == closes


def test_a_chain_that_drops_above_a_rate_closes_no_port():
    rules = f"-A INPUT {TO_HTTPS} -j rate", "-A rate -m limit --limit 9/sec --limit-burst 20 -j RETURN"
    assert not any(drops(iptables(*rules, "-A rate -j DROP", chains="rate"), HTTPS))


def test_a_remedy_overrides_no_other_refusal():
    wide, other = f"{TO_HTTPS} -j DROP", "-d 192.0.2.9/32 -j DROP"
    (fault,) = egress_faults(docker_user(other, wide))
    assert fault.remedy.startswith("run 'iptables -I DOCKER-USER 2 -i plait-host")
    (fault,) = egress_faults(docker_user(wide, other))
    assert fault.remedy.startswith("exempt the device plait-host in that rule")
    assert other in fault.remedy


def test_a_remedy_stays_out_of_a_chain_that_other_refusals_share():
    rules = "-A INPUT -s 11.0.0.7/32 -j deny", "-A INPUT -j deny", "-A deny -j DROP"
    blocked = blocks(iptables(*rules, chains="deny"), {Opening("tcp", 443): [HTTPS]})
    assert list(commands(blocked)) == ["iptables -I INPUT 2 -p tcp --dport 443 -j ACCEPT"]


@pytest.mark.ci
def test_as_many_rules_are_parsed_with_10000_bans_as_with_100():
    def parsed(count):
        matches._parse.cache_clear()
        (table,) = tables = docker_user("-o br-0a -j RETURN", *bans(count))
        prefixes = [f"10.128.{number}.0/24" for number in range(20)]
        probes = [packet for prefix in prefixes for packet in forward_rules.egress(prefix, "eth0")]
        forward_rules.edit(table, table.chains["FORWARD"], probes)
        for probe in probes:
            list(closures.of_egress(tables, [probe]))
        assert not any(missed_rule(tables, ContainerSubnet("web", prefix)) for prefix in prefixes)
        assert any(moves.differences(tables, SUBNET))
        return matches._parse.cache_info()[:2]

    assert parsed(10_000) == parsed(100)


def test_a_copied_list_that_lacks_one_address_is_a_difference():
    old, new = (bans(40, f"-d {{}}/32 -i {device} -j DROP") for device in ("br-0a", "plait-host"))
    subnet = SUBNET._replace(after=SUBNET.prefix)
    assert not any(moves.differences(docker_user(*old, *new), subnet))
    del new[20]
    assert any(found.opens for found in moves.differences(docker_user(*old, *new), subnet))


@pytest.mark.parametrize("seed", range(5))
def test_the_index_changes_no_decision(seed, monkeypatch):
    chance = Random(seed)
    shapes = "-s {} -j DROP", "-d {} -j ACCEPT", "! -s {} -p udp -j DROP", '--comment "a -s {} " -m x -j DROP'
    prefixes = [f"11.0.{chance.randrange(20)}.0/{chance.choice((24, 25, 32))}" for _ in range(60)]
    rules = [f"-A INPUT {chance.choices(shapes, (9, 9, 1, 1))[0].format(prefix)}" for prefix in prefixes]
    ends = [chance.sample([*prefixes[:8], STRANGER[4], "11.0.0.0/21"], 2) for _ in range(8)]

    def decided(shortest):
        monkeypatch.setattr(address_lists, "_SHORTEST", shortest)
        (table,) = iptables(*rules)
        packets = (Packet("tcp", source=source, destination=destination) for source, destination in ends)
        return [decisions(table, table.chains["INPUT"], packet) for packet in packets]

    assert decided(2) == decided(1000)
