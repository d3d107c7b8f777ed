"""Answers about names to endpoints of a network, case by case."""

import dns.flags
import dns.message
import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.features.dns.resolver.answering import Forward
from plait.features.dns.resolver.entries import NamedEndpoint, NamedNetwork
from plait.wire.dns import Code

from .world import BOTH, DB, OTHER, WEB, Desk, change, world


@pytest.fixture
def desk() -> Desk:
    return Desk()


@pytest.mark.parametrize(
    ("client", "name", "type", "expected"),
    [
        # The own network comes first, others by name.
        (WEB, "www.plait.internal", "A", ["10.0.0.2", "10.0.0.3"]),
        (WEB, "www.plait.internal", "AAAA", ["fd00::2"]),
        (WEB, "www", "A", ["10.0.0.2", "10.0.0.3"]),
        (WEB, "www.back", "A", ["10.1.0.2"]),
        (WEB, "www.back.plait.internal", "A", ["10.1.0.2"]),
        (WEB, "www.front.plait.internal", "A", ["10.0.0.2", "10.0.0.3"]),
        (WEB, "db", "A", ["10.1.0.2"]),
        (DB, "www", "A", ["10.1.0.2"]),
        (DB, "web-1.plait.internal", "AAAA", ["fd00::2"]),
        # A subnet's domain, and what it has elsewhere.
        (WEB, "www.shop.example", "A", ["10.0.0.2", "10.0.0.3"]),
        (WEB, "db.shop.example", "A", ["10.1.0.2"]),
        (WEB, "www.back.shop.example", "A", ["10.1.0.2"]),
        (WEB, "mail.shop.example", "A", "elsewhere"),
        (DB, "www.shop.example", "A", ["10.0.0.2", "10.0.0.3"]),
        (DB, "db.shop.example", "A", "elsewhere"),
        # Nobody sees what is not joined with his network.
        (OTHER, "www", "A", ["10.0.0.2"]),
        (OTHER, "db", "A", "NXDOMAIN"),
        (OTHER, "db.plait.internal", "A", "NXDOMAIN"),
        (OTHER, "db.back", "A", "elsewhere"),
        # A container sees all networks that it is in, the one that it asks by first.
        (BOTH, "www", "A", ["10.0.0.2"]),
        (BOTH, "db", "A", ["10.1.0.2"]),
        (BOTH, "db.back.plait.internal", "A", ["10.1.0.2"]),
        (BOTH, "shop", "A", "NXDOMAIN"),
        (DB, "google.com", "A", "elsewhere"),
        # Names of another tenant hide no name of the world.
        (WEB, "google.com", "A", "elsewhere"),
        (WEB, "www.google.com", "A", "elsewhere"),
        (WEB, "google.com.plait.internal", "A", ["10.2.0.2"]),
        (WEB, "lonely", "A", ["10.2.0.2"]),
        # There is the name, and nothing of this type.
        (WEB, "db", "AAAA", []),
        (WEB, "www", "MX", []),
        (WEB, "front.plait.internal", "A", []),
        (WEB, "_tcp.shop.plait.internal", "A", []),
        (WEB, "plait.internal", "A", []),
        # Nobody outside is asked about ours.
        (WEB, "nobody.plait.internal", "A", "NXDOMAIN"),
        (WEB, "a.b.c.plait.internal", "TXT", "NXDOMAIN"),
        (WEB, "nobody", "A", "NXDOMAIN"),
        (WEB, "com", "NS", "elsewhere"),
        (WEB, ".", "NS", "elsewhere"),
        (WEB, "example.org", "A", "elsewhere"),
        # Services.
        (WEB, "shop", "A", ["10.0.0.100"]),
        (DB, "shop.front", "AAAA", ["fd00::100"]),
        (WEB, "tasks.shop", "A", ["10.0.0.2", "10.1.0.2"]),
        (WEB, "tasks.shop.plait.internal", "A", ["10.0.0.2", "10.1.0.2"]),
        (WEB, "tasks.shop.front.plait.internal", "AAAA", []),
        (WEB, "_http._tcp.shop.plait.internal", "SRV", ["0 0 80 shop.plait.internal."]),
        (WEB, "_80._tcp.shop", "SRV", ["0 0 80 shop.plait.internal."]),
        (WEB, "_53._udp.shop.front.shop.example", "SRV", ["0 0 53 shop.shop.example."]),
        (WEB, "_http._udp.shop", "SRV", "elsewhere"),
        # Addresses.
        (WEB, "2.0.0.10.in-addr.arpa", "PTR", ["www.shop.example."]),
        (DB, "2.0.0.10.in-addr.arpa", "PTR", ["www.shop.example."]),
        (WEB, "2.0.1.10.in-addr.arpa", "PTR", ["db.back.plait.internal."]),
        (WEB, "2.0.2.10.in-addr.arpa", "PTR", ["google.com.plait.internal."]),
        (OTHER, "2.0.0.10.in-addr.arpa", "PTR", ["www.front.plait.internal."]),
        (OTHER, "2.0.1.10.in-addr.arpa", "PTR", "elsewhere"),
        (WEB, "77.0.0.10.in-addr.arpa", "PTR", "NXDOMAIN"),
        (WEB, "100.0.0.10.in-addr.arpa", "PTR", ["shop.shop.example."]),
        (WEB, "0.10.in-addr.arpa", "PTR", "elsewhere"),
        (WEB, "999.0.0.10.in-addr.arpa", "PTR", "elsewhere"),
    ],
)
def test_an_endpoint_gets_the_answer_of_its_own_network(
    desk: Desk, client: int, name: str, type: str, expected: list[str] | str
) -> None:
    # Twice: the second answer is the one that was kept.
    assert desk.lookup(client, name, type) == expected
    assert desk.lookup(client, name, type) == expected


def test_a_service_comes_with_its_addresses(desk: Desk) -> None:
    answer = desk.ask(WEB, "_http._tcp.shop.plait.internal", "SRV")
    assert not isinstance(answer, Forward)
    assert [str(rrset) for rrset in answer.additional] == [
        "shop.plait.internal. 5 IN A 10.0.0.100",
        "shop.plait.internal. 5 IN AAAA fd00::100",
    ]


def test_negative_answers_expire_after_five_seconds(desk: Desk) -> None:
    for name, type in (("nobody", "A"), ("nobody.plait.internal", "A"), ("db", "AAAA")):
        answer = desk.ask(WEB, name, type)
        assert not isinstance(answer, Forward)
        (soa,) = answer.authority
        assert (soa.ttl, soa[0].minimum, soa[0].serial) == (5, 5, 7)
        assert answer.flags & dns.flags.AA


def test_the_case_of_the_question_comes_back(desk: Desk) -> None:
    first = desk.ask(WEB, "WwW.PlaiT.Internal", use_edns=0)
    again = desk.ask(WEB, "wWw.pLAIt.iNTERNAL", use_edns=0)
    assert not isinstance(first, Forward)
    assert not isinstance(again, Forward)
    assert first.question[0].name.to_text() == "WwW.PlaiT.Internal."
    assert again.question[0].name.to_text() == "wWw.pLAIt.iNTERNAL."
    assert again.answer[0].name.to_text() == "wWw.pLAIt.iNTERNAL."


def test_equal_questions_get_the_addresses_in_turn(desk: Desk) -> None:
    question = dns.message.make_query("www.plait.internal", "A").to_wire()
    firsts = []
    for _ in range(4):
        answer = desk.raw(WEB, question)
        assert isinstance(answer, bytes)
        firsts.append(next(iter(dns.message.from_wire(answer).answer[0])).to_text())
    assert sorted(firsts) == ["10.0.0.2", "10.0.0.2", "10.0.0.3", "10.0.0.3"]
    assert firsts[0] != firsts[1]


def test_questions_that_differ_in_more_than_case_have_answers_of_their_own() -> None:
    """577 and 609 bytes that a client takes, 0x0241 and 0x0261: A and a."""
    crowded = many(60)
    for size_bytes in (0x0261, 0x0241, 0x0261):
        question = dns.message.make_query("many.plait.internal", "A", use_edns=0, payload=size_bytes)
        answer = crowded.raw(WEB, question.to_wire())
        assert isinstance(answer, bytes)
        assert size_bytes - 16 < len(answer) <= size_bytes


def many(count: int) -> Desk:
    ends = [
        change("endpoint", f"e{n}", NamedEndpoint("web", ("many",), (f"10.0.{n >> 8}.{n & 255}",)))
        for n in range(count)
    ]
    return Desk(world() + ends)


def test_answer_too_large_for_udp_tells_the_client_to_use_tcp() -> None:
    desk = many(60)
    short = desk.ask(WEB, "many.plait.internal")
    assert not isinstance(short, Forward)
    assert short.flags & dns.flags.TC
    assert len(short.answer[0]) == 29
    assert len(short.to_wire()) <= 512
    again = desk.ask(WEB, "many.plait.internal")
    assert not isinstance(again, Forward)
    assert set(again.answer[0]) != set(short.answer[0])
    long = desk.ask(WEB, "many.plait.internal", use_edns=0, payload=1232)
    assert not isinstance(long, Forward)
    assert len(long.answer[0]) == 60
    question = dns.message.make_query("many.plait.internal", "A", use_edns=False)
    by_tcp = many(3000).raw(WEB, question.to_wire(), by_tcp=True)
    assert isinstance(by_tcp, bytes)
    assert len(dns.message.from_wire(by_tcp).answer[0]) == 3000


@pytest.mark.parametrize(
    ("question", "code"),
    [
        (dns.message.make_query("www", "A", rdclass="CH"), Code.REFUSED),
        (dns.message.make_query("www", "AXFR"), Code.REFUSED),
        (dns.message.make_query("www", "A", use_edns=1), Code.BADVERS),
    ],
)
def test_unsupported_question_is_refused(desk: Desk, question: dns.message.Message, code: int) -> None:
    answer = desk.raw(WEB, question.to_wire())
    assert isinstance(answer, bytes)
    assert dns.message.from_wire(answer).rcode() == code


def test_answers_follow_changes_of_the_records(desk: Desk) -> None:
    assert desk.lookup(DB, "www.front") == ["10.0.0.2", "10.0.0.3"]
    desk.index.apply([change("endpoint", "w1", None)])
    assert desk.lookup(DB, "www.front") == ["10.0.0.3"]
    assert desk.lookup(DB, "web-1") == "NXDOMAIN"
    assert desk.lookup(WEB, "2.0.0.10.in-addr.arpa", "PTR") == "NXDOMAIN"
    desk.index.apply([change("endpoint", "w2", None)])
    assert desk.lookup(WEB, "www") == ["10.1.0.2"]
    desk.index.apply([change("network", "web", NamedNetwork("front", "p", (("10.0.0.0/24", None),)))])
    assert desk.lookup(WEB, "www") == "NXDOMAIN"


def test_a_network_that_comes_later_is_seen_from_then_on(desk: Desk) -> None:
    desk.index.apply([change("network", "web", NamedNetwork("front", "p", (), ("late",)))])
    assert desk.lookup(WEB, "thing.late") == "elsewhere"
    desk.index.apply(
        [
            change("endpoint", "l1", NamedEndpoint("late", ("thing",), ("10.9.0.1",))),
            change("network", "late", NamedNetwork("late", "p")),
        ]
    )
    assert desk.lookup(WEB, "thing.late") == ["10.9.0.1"]


def test_an_address_is_called_by_its_endpoint_s_own_name_alone() -> None:
    """If an address has several names, glibc takes the first, and musl the last."""
    desk = Desk()
    named = NamedEndpoint("web", ("web", "app", "docker-1"), ("10.0.0.9",))
    desk.index.apply([change("endpoint", "w9", named)])
    assert desk.lookup(WEB, "9.0.0.10.in-addr.arpa", "PTR") == ["web.shop.example."]


def test_names_of_others_do_not_exist_in_an_internal_network() -> None:
    desk = Desk()
    closed = NamedNetwork("back", "p", (("10.1.0.0/24", "shop.example"),), is_internal=True)
    desk.index.apply([change("network", "db", closed)])
    assert desk.lookup(DB, "db") == ["10.1.0.2"]
    for name, type in (
        ("secret.example.", "A"),
        ("secret.shop.example.", "A"),
        ("com.", "NS"),
        ("1.2.0.192.in-addr.arpa.", "PTR"),
    ):
        assert desk.lookup(DB, name, type) == "NXDOMAIN"
    assert desk.lookup(WEB, "secret.example.") == "elsewhere"
    # The container at this port is in another network as well, which leads out.
    assert desk.lookup(BOTH, "secret.example.") == "elsewhere"
    desk.index.apply([change("network", "other", NamedNetwork("front", "q", is_internal=True))])
    assert desk.lookup(BOTH, "secret.example.") == "NXDOMAIN"


@given(st.lists(st.integers(0, len(world()) - 1), max_size=40))
@pytest.mark.ci
def test_any_history_ends_where_its_last_state_begins(steps: list[int]) -> None:
    """Entries go and come back in any order; answers depend on the current entries only."""
    entries, there = world(), dict.fromkeys(range(len(world())), True)
    desk = Desk()
    for step in steps:
        there[step] = not there[step]
        each = entries[step]
        desk.index.apply([each if there[step] else change(each.kind, each.id, None)])
        if desk.index.client(WEB) is not None:
            desk.lookup(WEB, "www")
    fresh = Desk([entries[number] for number, is_there in there.items() if is_there])
    for client in (WEB, DB, OTHER):
        assert (desk.index.client(client) is None) == (fresh.index.client(client) is None)
        if fresh.index.client(client) is None:
            continue
        for name in ("www", "db", "shop", "tasks.shop", "www.back", "google.com.plait.internal"):
            assert desk.lookup(client, name) == fresh.lookup(client, name)
        assert desk.lookup(client, "2.0.0.10.in-addr.arpa", "PTR") == fresh.lookup(
            client, "2.0.0.10.in-addr.arpa", "PTR"
        )
    desk.index.replace([])
    assert len(desk.index) == 0
    assert not desk.index._tables
    assert not desk.index.networks


@given(st.binary(max_size=600), st.booleans())
def test_any_bytes_are_answered_or_not_and_never_more(data: bytes, by_tcp: bool) -> None:
    answer = Desk().raw(WEB, data, by_tcp=by_tcp)
    assert answer is None or isinstance(answer, Forward) or answer[:2] == data[:2]


@given(st.data())
def test_a_broken_question_harms_no_answer_that_is_kept(data: st.DataObject) -> None:
    desk = Desk()
    whole = dns.message.make_query("www.plait.internal", "A", use_edns=0).to_wire()
    for _ in range(5):
        broken = bytearray(whole)
        for _ in range(data.draw(st.integers(1, 4))):
            broken[data.draw(st.integers(0, len(broken) - 1))] = data.draw(st.integers(0, 255))
        desk.raw(WEB, bytes(broken))
    assert desk.lookup(WEB, "www.plait.internal") == ["10.0.0.2", "10.0.0.3"]
    answer = desk.raw(WEB, whole)
    assert isinstance(answer, bytes)
    assert sorted(item.to_text() for item in dns.message.from_wire(answer).answer[0]) == [
        "10.0.0.2",
        "10.0.0.3",
    ]
