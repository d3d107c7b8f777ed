"""Domains of rules: their spelling, the names that they cover, and the addresses that they may open."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.security.domains import covering, domain, is_public
from plait.model.security.policy import Action, Direction, Group, Protocol, Rule
from plait.model.security.verdict import Attempt, RemoteSets, judge, name_refused_by


@pytest.mark.parametrize(
    ("written", "canonical"),
    [
        (" API.Example.COM. ", "api.example.com"),
        ("*.example.com", "*.example.com"),
        ("*", "*"),
        ("_sip._tcp.example.com", "_sip._tcp.example.com"),
        ("*.Bücher.example", "*.xn--bcher-kva.example"),
        ("faß.de", "xn--fa-hia.de"),
    ],
)
def test_a_domain_is_stored_in_canonical_form(written: str, canonical: str) -> None:
    assert domain(written) == canonical


@pytest.mark.parametrize(
    ("written", "remedy"),
    [
        ("https://example.com/v1", "write example.com alone"),
        ("example.com:443", "write example.com alone"),
        (".example.com", r"write \*.example.com for all"),
        ("*example.com", r"write \*.example.com for all"),
        ("192.0.2.1", "as a CIDR"),
        ("2001:db8::/32", "as a CIDR"),
        *((each, "write it like") for each in ("", "db", "a.*.com", "a..com", "a b.com", "a\\046b.com")),
        *((each, "write it like") for each in ("a" * 64 + ".com", "a." * 126 + "com", "\u202e.com")),
    ],
)
def test_a_text_that_is_no_domain_is_refused_with_a_remedy(written: str, remedy: str) -> None:
    with pytest.raises(Invalid, match=remedy):
        domain(written)


@given(st.text(max_size=30) | st.text("ab*._-:/ßÜ。\n", max_size=12))
def test_any_text_is_refused_in_one_line_or_has_a_stable_ascii_form(text: str) -> None:
    try:
        found = domain(text)
    except Invalid as error:
        found = str(error)
        assert found.isprintable()
    else:
        assert found.isascii()
        assert domain(found) == found


def test_a_wildcard_covers_all_names_below_it_but_not_its_own() -> None:
    assert list(covering("a.b.example.com")) == [
        *("a.b.example.com", "*.b.example.com", "*.example.com", "*.com", "*")
    ]
    assert "*.example.com" not in (*covering("example.com"), *covering("badexample.com"))


@pytest.mark.parametrize("address", ["198.51.100.7", "172.32.0.1", "2001:db8::1", "64:ff9b::c633:6407"])
def test_addresses_of_the_internet_are_public(address: str) -> None:
    assert is_public(address)


@pytest.mark.parametrize(
    "address",
    [
        *("0.0.0.0", "10.1.2.3", "172.31.0.1", "192.168.0.1", "100.64.0.1", "127.0.0.1", "169.254.0.7"),
        *("224.0.0.1", "255.255.255.255", "::", "::1", "fe80::1", "fd00::1", "ff0e::1"),
        *("::ffff:198.51.100.7", "64:ff9b::a00:1", "64:ff9b:1::1", "2002:a00:1::1", "2001::1"),
    ],
)
def test_other_addresses_are_not_public(address: str) -> None:
    assert not is_public(address)


def rule(group: str = "g", **fields: Any) -> Rule:
    return Rule(id="r", name="r", group=group, direction=Direction.EGRESS, **fields)


def port(*groups: str) -> Port:
    return Port(id="p", name="p", network="n", mac="02:00:00:00:00:01", groups=groups)


def test_records_with_domains_have_a_schema_that_older_agents_refuse() -> None:
    records = rule(domain="example.com"), Group(id="g", name="g", restrict_dns=True)
    assert [json.loads(codec.encode(each))["schema"] for each in records] == [5, 5]


@pytest.mark.parametrize(
    ("name", "target", "passes"),
    [
        ("api.example.com", "198.51.100.7", True),
        ("example.com", "198.51.100.7", False),
        ("api.example.com", "10.0.0.3", False),
        (None, "198.51.100.7", False),
    ],
)
def test_a_rule_matches_only_public_addresses_of_its_names(
    name: str | None, target: str, passes: bool
) -> None:
    attempt = Attempt(source="10.0.0.2", target=target, protocol=Protocol.TCP, number=443, domain=name)
    groups, rules = [Group(id="g", name="g", egress=Action.DENY)], [rule(domain="*.example.com")]
    verdict = judge(port("g"), Direction.EGRESS, attempt, groups=groups, rules=rules, sets=RemoteSets({}, {}))
    assert verdict.is_allowed == passes


def test_one_group_restricts_the_names_of_a_port_and_all_of_its_groups_allow() -> None:
    groups = [
        Group(id=id, name=id, egress=Action.DENY, restrict_dns=id == "strict")
        for id in ("g", "old", "strict")
    ]

    def refusing(name: str, *of_port: str) -> str | None:
        group = name_refused_by(port(*of_port), name, groups=groups, rules=[rule(domain="a.example")])
        return group and group.id

    assert refusing("b.example", "old") is None
    assert refusing("b.example", "g", "old") == "g"
    assert refusing("a.example", "strict") == "strict"
    assert refusing("a.example", "g", "strict") is None
