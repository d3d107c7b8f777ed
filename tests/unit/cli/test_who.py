"""`plait who`, alone and held against `why`."""

import asyncio
import random
from ipaddress import ip_address, ip_network

import pytest
from tests.support.tiers import sized

from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.why import Question, why, why_from_outside
from plait.model.security.policy import Protocol
from plait.store import keys
from plait.store.api import Delete
from plait.store.open import open_store

from .living import port_of, say_up
from .test_why_and_trace_agree import FLOATING, change
from .test_why_services_and_outside import CLIENT, CLIENT6, world

__all__ = ["world"]

PREFIXES = ("10.0.0.2/32", "10.0.1.0/24", "fd00::/64", "198.51.100.0/24", "198.51.100.0/25", "0.0.0.0/1")
TRAFFIC = (
    *(("tcp", number) for number in (79, 80, 90, 91, 443)),
    ("udp", 80),
    ("icmp", 0),
    ("gre", 0),
    ("esp", 0),
)


def lines(plait, line: str) -> list[str]:
    return [" ".join(each.split()) for each in plait.ok(*line.split()).out.splitlines()]


def test_senders_are_listed_with_the_rule_that_lets_them_in(world) -> None:
    lines(world, "rule add clients --egress --deny --protocol tcp --port 22 --family 4")
    assert lines(world, "who d") == [
        "1 sender may reach d",
        "",
        "inside",
        "FROM ADDRESS NETWORK TRAFFIC RULE",
        "a 10.0.0.2 web tcp 0-21, tcp 23-65535 servers/in",
        "a fd00::2 web tcp servers/in",
    ]
    assert lines(world, "who d --protocol udp") == ["nobody may reach d"]
    assert lines(world, "who c --port 80 -q") == ["a", "b", "d", "::/0"]


def test_clients_outside_are_prefixes_with_exceptions(world) -> None:
    lines(world, "rule add servers --name web --protocol tcp --port 8080 --family 4")
    lines(world, "rule add servers --deny --cidr 0.0.0.0/1")
    lines(world, "publish --service shop 81:80 --network wan")
    assert (
        lines(world, "who d --port 8080")[-1]
        == "0.0.0.0/0 203.0.113.101 (all hosts) tcp 81 servers/web 0.0.0.0/1"
    )
    assert "outside" not in lines(world, "who d --port 81")


def test_the_address_of_a_dead_host_is_no_entrance(world) -> None:
    lines(world, "rule add servers --name web --protocol tcp --port 8080 --family 4")
    lines(world, "publish --service shop 81:80 --network wan")
    assert "(all hosts)" in lines(world, "who d --port 8080")[-1]
    world.put(Delete(keys.host("h1")))
    assert "203.0.113.102 tcp 81" in lines(world, "who d --port 8080")[-1]


def test_ports_that_are_not_up_are_accounted_for(world) -> None:
    lines(world, "port create idle --network web")
    assert "is on no host" in lines(world, "who idle")[1]
    assert "1 port left out" in lines(world, "who b")[1]


def test_a_port_of_another_project_is_only_an_address(world, monkeypatch) -> None:
    with monkeypatch.context() as other:
        other.setenv("PLAIT_PROJECT", "secret")
        for line in (
            "network create secret --subnet 10.5.0.0/24",
            "group create secret",
            "port create secret --network secret --host h1 --group secret",
            "router create secret",
            "router interface add secret --network secret",
            "router peer add secret default/r",
        ):
            lines(world, line)
        say_up(world, "secret")
        network = port_of(world, "secret").network
    lines(world, "router peer add r secret/secret")
    for form in ("wide", "json", "name"):
        text = world.ok("who", "c", "-o", form).out
        assert "10.5.0.2" in text
        assert "secret" not in text
        assert network not in text


def test_senders_that_are_alike_are_judged_once(world, monkeypatch) -> None:
    asked, request = set(), ConnectionCheck.request

    def counted(check, sender, attempt, **options):
        asked.add(sender.name)
        return request(check, sender, attempt, **options)

    monkeypatch.setattr(ConnectionCheck, "request", counted)
    lines(world, "port create e --network web --host h1 --group clients")
    say_up(world, "e")
    assert lines(world, "who d -q") == ["a", "e"]
    assert len(asked & {"a", "e"}) == 1


def test_a_pair_of_addresses_is_routed_once_and_only_if_the_receiver_admits_it(world, monkeypatch) -> None:
    routed, route_packet = [], ConnectionCheck.route_packet

    def counted(check, sender, source, target):
        routed.append((sender.name, source, target))
        return route_packet(check, sender, source, target)

    monkeypatch.setattr(ConnectionCheck, "route_packet", counted)
    lines(world, "rule add clients --egress --deny --protocol tcp --port 22")
    assert lines(world, "who d -q") == ["a"]
    assert sorted(name for name, _, _ in routed) == ["a", "a", "d", "d"]


def add_rule(plait, rng: random.Random) -> None:
    groups = ("clients", "servers", "raw")
    side = rng.choice(
        ("", f"--cidr {rng.choice(PREFIXES)}", f"--group {rng.choice(groups)}", "--addresses some")
    )
    what = rng.choice(("any", "any", "icmp", "gre", "udp", "tcp --port 80", "tcp --port 80-90"))
    how = rng.choice(("--allow", "--allow", "--deny", "--egress --deny"))
    plait(
        *f"rule add {rng.choice(groups)} {how} {side} --protocol {what} --priority {rng.randrange(3)}".split()
    )


def allows(rows, protocol: str, number: int) -> bool:
    def has(each) -> bool:
        if each["protocol"] in ("any", "other"):
            return protocol not in each["besides"]
        ports = (each["ports"] or "0-65535").split("-")
        return each["protocol"] == protocol and int(ports[0]) <= number <= int(ports[-1])

    return any(has(each) for row in rows for each in row["allowed"])


async def compare(url: str, answer, ports, rng: random.Random) -> set[tuple[str, bool]]:
    """Ask `why` about samples of senders and traffic; return the kinds of outcomes."""
    store, target, seen = open_store(url), answer["port"], set()
    try:
        for name in sorted(ports.keys() - {target}):
            for protocol, number in rng.sample(TRAFFIC, 3):
                address = rng.choice(ports[name].ips)
                question = Question(protocol=Protocol(protocol), number=number, from_address=address)
                passes = (await why(store, "default", name, target, question)).passes
                rows = [row for row in answer["sources"] if (row["name"], row["address"]) == (name, address)]
                assert allows(rows, protocol, number) == passes, (name, question, answer)
                seen.add(("inside", passes))
        for address, (protocol, number) in (
            (FLOATING, rng.choice(TRAFFIC)),
            (ports[target].ips[1], rng.choice(TRAFFIC)),
            ("203.0.113.101", ("tcp", 8443)),
        ):
            for client in (CLIENT6,) if ":" in address else (CLIENT, "198.51.100.200", "100.64.0.1"):
                question = Question(protocol=Protocol(protocol), number=number)
                found = await why_from_outside(store, client, address, question)
                passes = found.passes and found.target is not None and found.target.name == target
                rows = [
                    row for row in answer["outside"] if row["to_address"] == address and is_among(client, row)
                ]
                assert allows(rows, protocol, number) == passes, (client, address, question, answer)
                seen.add(("outside", passes))
    finally:
        await store.close()
    return seen


def is_among(client: str, row) -> bool:
    is_in, *is_excepted = (
        ip_address(client) in ip_network(each) for each in (row["clients"], *row["without"])
    )
    return is_in and not any(is_excepted)


@pytest.mark.parametrize("seed", range(sized(4)))
@pytest.mark.ci
def test_who_agrees_with_why_in_random_worlds(world, seed) -> None:
    rng, seen = random.Random(seed), set()
    for line in (
        f"floating create --network wan --name f --address {FLOATING} --port d",
        "publish b 8443:80 --network wan --name p",
        "group create raw --stateless --isolated",
        "addresses create some 10.0.0.2 198.51.100.0/25 fd00::2",
        "port create e --network web --host h1 --group clients",
        "group member add raw c",
        "rule add servers --protocol tcp --port 80-90",
    ):
        lines(world, line)
    say_up(world, "e")
    ports = {name: port_of(world, name) for name in "abcdeo"}
    for _ in range(3):
        for _ in range(4):
            add_rule(world, rng)
        for target in "bcd":
            seen |= asyncio.run(compare(world.url, world.ok("who", target, "-o", "json").json, ports, rng))
            change(world, rng)
    assert len(seen) == 4, "nothing was put to the test"
