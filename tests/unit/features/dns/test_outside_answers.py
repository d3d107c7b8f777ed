"""Names outside of Plait: which are refused, which answers wait for the agent, and what the agent gets."""

import random

import dns.message
import dns.rcode
import dns.rrset
import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.features.dns.resolver.answer_addresses import MAX_ADDRESSES, addresses_in
from plait.features.dns.resolver.entries import Client, Restriction
from plait.features.dns.resolver.outside_answers import (
    MAX_HELD_OF_CLIENT,
    MAX_KEPT_OF_CLIENT,
    PATIENCE_S,
    SAMPLED_REFUSALS,
    OpenAddresses,
    OpenResult,
    RefusedName,
    ResolvedName,
)
from plait.features.dns.resolver.resolver import Resolver, Settings
from plait.features.dns.resolver.upstream import Open, Reply
from plait.model.entities import OtherNames
from plait.wire.dns import decode_query

from .world import DB, WEB, change, world

ALLOWED = Restriction(frozenset({"g/*.example.com"}), "g", frozenset({"*.example.com"}))
API, ADDRESS = "api.example.com", "198.51.100.7"


def response(query: dns.message.Message, *records: str) -> dns.message.Message:
    answer = dns.message.make_response(query)
    for each in records:
        name, ttl, type, value = each.split(None, 3)
        answer.answer.append(dns.rrset.from_text(name, int(ttl), "IN", type, value))
    return answer


class Host:
    """A resolver whose upstream server answers at once. `received`: all answers that clients got."""

    def __init__(self) -> None:
        self.resolver = Resolver(random.Random(1).getrandbits)
        self.resolver.configure(Settings(servers=("192.0.2.53",)), 0.0)
        self.resolver.replace(world())
        self.outside = self.resolver.outside
        self.now, self.address, self.ttl_s = 0.0, ADDRESS, 60
        self.forwarded: list[str] = []
        self.received: list[str] = []
        self.plug(WEB, ALLOWED)

    def plug(
        self, ofport: int, restriction: Restriction | None, port: str = "", other: str = "forward"
    ) -> None:
        client = Client("web", (), OtherNames(other), restriction, port or f"p{ofport}")
        self.resolver.apply([change("client", ofport, client)])
        self.wait(0)

    def ask(self, name: str, ofport: int = WEB, type: str = "A") -> None:
        query = dns.message.make_query(name, type).to_wire()
        self._receive(self.resolver.ask(ofport, query, token=0, now=self.now, by_tcp=False))

    def overhear(self, name: str, address: str) -> None:
        answer = response(query := dns.message.make_query(name, "A"), f"{name}. 60 A {address}")
        self.outside.note_own_answer(WEB, decode_query(query.to_wire()), answer.to_wire(), self.now)
        self._receive(None)

    def wait(self, seconds: float) -> None:
        self.now += seconds
        while self.outside.next_deadline() <= self.now:
            self.outside.tick(self.now)
        self._receive(None)

    def confirm(self, *, is_refused: bool = False) -> list[tuple[str, ...]]:
        """Answer all requests as the agent, and return them."""
        requests = [each for each in self.outside.take_messages() if isinstance(each, OpenAddresses)]
        for each in requests:
            self.outside.opened(OpenResult(each.number, is_refused))
        self._receive(None)
        return [(each.port, each.name, *each.addresses) for each in requests]

    def _receive(self, answer: object) -> None:
        if isinstance(answer, bytes):
            message = dns.message.from_wire(answer)
            records = [f"{each[0]} {each.ttl}" for each in message.answer]
            self.received += records or [dns.rcode.to_text(message.rcode())]
        for output in self.resolver.take_output():
            if isinstance(output, Open):
                query = dns.message.from_wire(output.message)
                name = query.question[0].name.to_text()
                self.forwarded.append(name.lower())
                made = response(query, f"{name} {self.ttl_s} A {self.address}")
                self.resolver.forwarding.received(output.attempt, made.to_wire(), self.now)
            self._receive(output.data if isinstance(output, Reply) else None)


@pytest.fixture
def host() -> Host:
    return Host()


@pytest.mark.parametrize("other", list(OtherNames))
@pytest.mark.parametrize(
    ("name", "type"),
    [
        *((name, "A") for name in ("example.com", "example.com.evil.example", "evil\\.example.com")),
        ("secret", "TXT"),
        ("secret.shop.example", "A"),
        ("7.100.51.198.in-addr.arpa", "PTR"),
    ],
)
def test_a_name_that_no_rule_allows_never_leaves(host: Host, name: str, type: str, other: str) -> None:
    host.plug(WEB, ALLOWED, other=other)
    host.ask(name, type=type)
    host.ask("web-1")
    assert (host.received, host.forwarded) == (["NXDOMAIN", "10.0.0.2 5"], [])


def test_an_answer_waits_for_the_agent_also_when_it_is_cached_for_another_port(host: Host) -> None:
    host.plug(DB, Restriction(frozenset({f"other/{API}"}), "other", frozenset({API})))
    for number, ofport in enumerate((WEB, DB)):
        host.ask(API.upper(), ofport)
        assert len(host.received) == number
        assert host.confirm() == [(f"p{ofport}", API, ADDRESS)]
    assert (host.received, host.forwarded) == ([f"{ADDRESS} 60"] * 2, [f"{API}."])


def test_a_repeated_answer_waits_again_only_after_its_ttl(host: Host) -> None:
    requests = []
    for pause_s in (0, 30.5, 30):
        host.wait(pause_s)
        host.ask(API)
        requests.append(len(host.confirm()))
    assert (requests, len(host.received)) == ([1, 0, 1], 3)


def test_a_ttl_is_cut_to_the_time_that_the_agent_keeps_an_address(host: Host) -> None:
    host.ttl_s = 86400
    host.ask(API)
    host.confirm()
    assert host.received == [f"{ADDRESS} 3600"]


@pytest.mark.ci
def test_an_answer_fails_when_the_agent_refuses_it_or_too_many_wait(host: Host) -> None:
    for number in range(MAX_HELD_OF_CLIENT + 1):
        host.ask(f"n{number}.example.com")
    assert host.received == ["SERVFAIL"]
    host.confirm(is_refused=True)
    assert host.received == ["SERVFAIL"] * (MAX_HELD_OF_CLIENT + 1)


def test_an_answer_waits_for_the_next_agent(host: Host) -> None:
    host.outside.disconnect()
    host.ask(API)
    host.wait(PATIENCE_S / 2)
    host.outside.connect()
    assert (host.confirm(), host.received) == ([("p1", API, ADDRESS)], [f"{ADDRESS} 60"])


def test_without_an_agent_answers_leave_and_the_next_agent_gets_all_of_them(host: Host) -> None:
    host.ask(API)
    host.confirm()
    host.outside.disconnect()
    host.ask(API)
    host.address = "198.51.100.8"
    host.ask("b.example.com")
    host.wait(PATIENCE_S)
    host.ask("c.example.com")
    assert host.received == [f"{ADDRESS} 60"] * 2 + ["198.51.100.8 0"] * 2
    host.wait(PATIENCE_S)
    host.outside.connect()
    host.wait(0)
    assert [name for _, name, _ in host.confirm()] == [API, "b.example.com", "c.example.com"]


def test_the_next_agent_gets_confirmed_answers_with_the_rest_of_their_ttl(host: Host) -> None:
    for name in (API, "b.example.com"):
        host.ask(name)
        host.confirm()
        host.wait(50)
    host.outside.disconnect()
    host.outside.connect()
    host.wait(0)
    assert [each.ttl_s for each in host.outside.take_messages()] == [-40, 10]


def test_a_new_rule_opens_what_the_port_resolved_before_but_not_its_predecessor(host: Host) -> None:
    for ofport in (WEB, DB):
        host.plug(ofport, None)
        host.ask(API, ofport)
        host.ask("other.example", ofport)
    assert (len(host.received), host.confirm()) == (4, [])
    host.plug(WEB, ALLOWED)
    host.plug(DB, ALLOWED, port="next")
    assert host.confirm() == [("p1", API, ADDRESS)]


def test_an_answer_of_the_client_s_own_server_opens_nothing(host: Host) -> None:
    host.plug(WEB, None, other="refuse")
    host.overhear(API, "203.0.113.66")
    host.plug(WEB, ALLOWED, other="refuse")
    host.wait(0)
    host.ask(API)
    assert host.confirm() == [("p1", API, ADDRESS)]
    assert host.received == [f"{ADDRESS} {Settings().ttl_s}"]


def test_the_agent_gets_samples_of_refusals_without_an_observer(host: Host) -> None:
    for pause_s, samples in ((0, SAMPLED_REFUSALS), (1, 1)):
        host.wait(pause_s)
        for _ in range(2 * SAMPLED_REFUSALS):
            host.ask("leak.example")
        assert (
            host.outside.take_messages() == [RefusedName("p1", "leak.example", "g", by_tcp=False)] * samples
        )


@pytest.mark.ci
def test_an_observer_gets_the_last_names_of_any_port_and_refused_names_as_text(host: Host) -> None:
    host.plug(DB, None)
    names = [f"n{number}.example" for number in range(MAX_KEPT_OF_CLIENT + 1)]
    for name in names:
        host.ask(name, DB)
    assert host.outside.take_messages() == []
    host.outside.watch(is_on=True)
    host.wait(0)
    host.ask("<b>\\010.example")
    assert host.outside.take_messages() == [
        *(ResolvedName("p2", name, (ADDRESS,)) for name in names[1:]),
        RefusedName("p1", "\\060b\\062\\010.example", "g", by_tcp=False),
    ]


@pytest.mark.parametrize(
    ("type", "records", "addresses"),
    [
        ("A", ["c. 5 A 192.0.2.1", "B. 9 CNAME c.", "a. 5 CNAME b.", "other. 5 A 192.0.2.2"], ["192.0.2.1"]),
        ("A", ["a. 5 CNAME b.", "b. 5 CNAME a.", "other. 5 A 192.0.2.2"], []),
        ("AAAA", ["a. 5 A 192.0.2.1", "a. 5 AAAA 2001:DB8:0::1"], ["2001:db8::1"]),
        ("HTTPS", ["a. 5 HTTPS 1 . ipv4hint=192.0.2.1 ipv6hint=2001:db8::1"], ["192.0.2.1", "2001:db8::1"]),
        ("HTTPS", ["a. 5 HTTPS 0 b.", "b. 5 A 192.0.2.1"], []),
    ],
)
def test_only_the_addresses_of_the_asked_name_count(
    type: str, records: list[str], addresses: list[str]
) -> None:
    answer = response(dns.message.make_query("a.", type), *records)
    answer.additional.append(dns.rrset.from_text("a.", 5, "IN", "A", "192.0.2.3"))
    assert list(addresses_in(answer.to_wire()).addresses) == addresses


def test_the_addresses_of_an_answer_are_bounded() -> None:
    records = (f"a. 5 AAAA 2001:db8::{number:x}" for number in range(MAX_ADDRESSES + 1))
    answer = response(dns.message.make_query("a.", "AAAA"), *records)
    assert len(addresses_in(answer.to_wire(max_size=65535)).addresses) == MAX_ADDRESSES


@given(st.lists(st.tuples(st.integers(0, 200), st.integers(0, 255)), max_size=4), st.integers(0, 200))
def test_a_damaged_answer_raises_nothing(damage: list[tuple[int, int]], length: int) -> None:
    records = "a. 5 CNAME b.", "b. 5 HTTPS 1 . ipv4hint=192.0.2.1"
    data = bytearray(response(dns.message.make_query("a.", "HTTPS", id=1), *records).to_wire())
    for at, byte in damage:
        data[at % len(data)] = byte
    assert len(addresses_in(bytes(data[:length])).addresses) <= 1
