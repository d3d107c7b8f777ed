"""Which containers lose their NAT for DNS."""

import pytest

from plait.agent.engine import Engine
from plait.features.dns.untracking import is_ordinary
from plait.model.engines.container_dns import ContainerDns
from plait.model.view.records import Change
from plait.net.containers import docker_nat, nft
from plait.net.containers.docker_nat import Rule

ADDRESS, DNS, UDP, TCP = b"\x7f\0\0\x0b", b"\0\x35", b"\x11", b"\x06"


def rule(chain: str, *terms: bytes, table: bytes = b"nat\0") -> Rule:
    return Rule(nft.Table(table), f"{chain}\0".encode(), tuple(sorted(terms)))


JUMPS = [rule(chain, ADDRESS, f"DOCKER_{chain}\0".encode()) for chain in ("OUTPUT", "POSTROUTING")]
DOCKERS = [
    *JUMPS,
    rule("DOCKER_OUTPUT", ADDRESS, UDP, DNS, b"DNAT\0", ADDRESS, b"\x90\x01"),
    rule("DOCKER_OUTPUT", ADDRESS, TCP, DNS, b"DNAT\0", ADDRESS, b"\x90\x02"),
    rule("DOCKER_POSTROUTING", ADDRESS, UDP, b"\x90\x01", b"SNAT\0", DNS),
    rule("DOCKER_POSTROUTING", ADDRESS, TCP, b"\x90\x02", b"SNAT\0", DNS),
]


@pytest.mark.parametrize(("admins", "expected"), [((), False), ((False,), True), ((False, True), False)])
def test_a_sandbox_is_ordinary_when_it_is_inspected_and_has_no_net_admin(admins, expected) -> None:
    records = (ContainerDns(str(at), "path", (), has_net_admin=has) for at, has in enumerate(admins))
    (engine := Engine("h1")).change(Change(ContainerDns, record.id, record) for record in records)
    assert is_ordinary(engine.view, "path") == expected


def test_dockers_rules_yield_its_ports() -> None:
    assert docker_nat.ports_in(DOCKERS) == docker_nat.ports_in(DOCKERS[::-1]) == (0x9001, 0x9002)


@pytest.mark.parametrize("at", range(len(DOCKERS)))
def test_a_missing_repeated_or_changed_rule_is_not_dockers(at: int) -> None:
    one, others = DOCKERS[at], DOCKERS[:at] + DOCKERS[at + 1 :]
    changed = one._replace(terms=(*one.terms, b"match")), one._replace(table=nft.Table(b"other\0"))
    for instead in ([], [one, one], *([each] for each in changed)):
        assert docker_nat.ports_in(others + instead) is None


def test_a_further_rule_keeps_the_nat() -> None:
    left, further = [*JUMPS, rule("DOCKER_OUTPUT", b"\0\0\0\x01")], rule("INPUT", b"ct", table=b"filter\0")
    assert docker_nat.ports_in([*DOCKERS, further]) is None
    cases = left, [], [*left, further], DOCKERS
    assert [*map(docker_nat.is_removed, cases)] == [True, True, False, False]
