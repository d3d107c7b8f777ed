"""Queries wait while the agent asks for the endpoints that may have their names."""

import random

import dns.message
import dns.rcode
import pytest
from msgspec.structs import replace

from plait.features.dns.resolver.entries import NamedEndpoint, NamedNetwork
from plait.features.dns.resolver.held_queries import FRESH_S, PATIENCE_S, LookupResult
from plait.features.dns.resolver.resolver import LATER, Resolver, Settings
from plait.features.dns.resolver.upstream import Open, Reply

from .world import OTHER, WEB, change, world


@pytest.fixture
def resolver() -> Resolver:
    """Asks for the endpoints of the network web, whose name is front."""
    made = Resolver(random.Random(1).getrandbits)
    made.configure(Settings(servers=("192.0.2.53",)), 0.0)
    made.replace(world())
    web = made.index.networks["web"]
    assert isinstance(web, NamedNetwork)
    made.apply([change("network", "web", replace(web, is_asked=True))])
    made.asking.is_connected = True
    return made


def query(resolver: Resolver, name: str, now: float = 0.0, client: int = WEB) -> object:
    return resolver.ask(client, dns.message.make_query(name, "A").to_wire(), token=1, now=now, by_tcp=False)


def replies(resolver: Resolver) -> list[dns.message.Message]:
    return [dns.message.from_wire(each.data) for each in resolver.take_output() if isinstance(each, Reply)]


@pytest.mark.parametrize(
    ("name", "subjects"),
    [
        ("New", {"new"}),
        ("new.plait.internal", {"new"}),
        ("new.front.plait.internal", {"new", "new.front"}),
        ("new.shop.example", {"new", "new.shop.example"}),
        ("9.0.0.10.in-addr.arpa", {"10.0.0.9"}),
    ],
)
def test_a_query_asks_for_every_name_that_it_may_mean(
    resolver: Resolver, name: str, subjects: set[str]
) -> None:
    assert query(resolver, name) is LATER
    (ask,) = resolver.asking.take_output()
    assert {(each.network, each.subject) for each in ask.questions} == {("web", each) for each in subjects}


def test_a_query_that_no_asked_endpoint_can_answer_does_not_wait(resolver: Resolver) -> None:
    assert isinstance(query(resolver, "www", client=OTHER), bytes)
    assert isinstance(query(resolver, "2.0.1.10.in-addr.arpa"), bytes)
    assert isinstance(query(resolver, "a/b.plait.internal"), bytes)


def test_a_known_name_gets_the_addresses_of_unknown_endpoints_too_and_holds_for_a_moment(
    resolver: Resolver,
) -> None:
    assert query(resolver, "www") is LATER
    resolver.apply([change("endpoint", "w3", NamedEndpoint("web", ("www",), ("10.0.0.4",)))])
    resolver.answered(LookupResult(1, is_whole=True), 0.0)
    assert [len(each.answer[0]) for each in replies(resolver)] == [3]
    assert isinstance(query(resolver, "www", FRESH_S / 2), bytes)
    assert query(resolver, "www", FRESH_S) is LATER


def test_without_an_answer_known_names_are_served_unknown_ones_fail_and_others_are_forwarded(
    resolver: Resolver,
) -> None:
    for name in ("www", "new.plait.internal", "example.org"):
        query(resolver, name)
    assert resolver.next_deadline() <= PATIENCE_S
    resolver.tick(PATIENCE_S)
    output = resolver.take_output()
    codes = [dns.message.from_wire(each.data).rcode() for each in output if isinstance(each, Reply)]
    assert codes == [dns.rcode.NOERROR, dns.rcode.SERVFAIL]
    assert any(isinstance(each, Open) and b"example" in each.message.lower() for each in output)
    assert isinstance(query(resolver, "www", 2.0), bytes)
    resolver.answered(LookupResult(4, is_whole=True), 2.0)
    assert query(resolver, "www", 2.0) is LATER
