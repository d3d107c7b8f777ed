"""The resolver as a whole, and the encoding of its messages."""

import random

import dns.flags
import dns.message
import dns.rcode
import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.features.dns.resolver.entries import Client, NamedNetwork
from plait.features.dns.resolver.held_queries import MAX_HELD_OF_CLIENT, NEW_PORT_PATIENCE_S
from plait.features.dns.resolver.protocol import Changes, Configure, End, Hello, Reader, Report, encode, whole
from plait.features.dns.resolver.resolver import LATER, ClientLimits, Resolver, Settings
from plait.features.dns.resolver.upstream import Open, Reply, parse_answer
from plait.model.entities import OtherNames
from plait.wire.errors import MalformedMessage
from plait.wire.resolv_conf import ServerOptions, options, servers

from .world import OTHER, WEB, Desk, change, world


def made() -> Resolver:
    resolver = Resolver(random.Random(1).getrandbits)
    resolver.configure(Settings(servers=("192.0.2.53",)), 0.0)
    resolver.replace(world())
    return resolver


def question(name: str) -> bytes:
    return dns.message.make_query(name, "A").to_wire()


def test_a_query_that_overtakes_the_entry_of_its_port_is_answered() -> None:
    resolver = made()
    resolver.replace([])
    assert resolver.ask(WEB, question("www"), token=7, now=0, by_tcp=False) is LATER
    resolver.apply(world())
    assert resolver.next_deadline() == 0
    resolver.tick(0.001)
    (reply,) = (each for each in resolver.take_output() if isinstance(each, Reply))
    assert (reply.token, code_of(reply.data)) == (7, "NOERROR")


def test_resolver_answers_our_names_and_forwards_the_rest() -> None:
    resolver = made()
    assert isinstance(resolver.ask(WEB, question("www"), token=1, now=0, by_tcp=False), bytes)
    assert resolver.ask(WEB, question("www.example."), token=1, now=0, by_tcp=False) is LATER
    assert any(isinstance(output, Open) for output in resolver.take_output())
    assert resolver.ask(99, question("www"), token=1, now=0, by_tcp=False) is LATER
    resolver.tick(NEW_PORT_PATIENCE_S)
    assert not any(isinstance(output, Reply) for output in resolver.take_output())
    assert resolver.ask(WEB, b"junk", token=1, now=0, by_tcp=False) is None
    counts = resolver.counts
    assert (counts.answered, counts.forwarded, counts.dropped) == (1, 1, 2)


def code_of(answer: object) -> str:
    assert isinstance(answer, bytes)
    return dns.rcode.to_text(dns.message.from_wire(answer).rcode())


def with_client(resolver: Resolver, other_names: OtherNames) -> Resolver:
    resolver.apply([change("client", WEB, Client("web", other_names=other_names))])
    return resolver


@pytest.mark.parametrize(
    ("name", "code"),
    [
        ("www.", "NOERROR"),
        ("nobody.plait.internal.", "NXDOMAIN"),
        ("nobody.", "REFUSED"),
        ("nobody.shop.example.", "REFUSED"),
        ("www.example.", "REFUSED"),
    ],
)
def test_resolver_refuses_other_names_when_the_client_has_its_own_server(name: str, code: str) -> None:
    resolver = with_client(made(), OtherNames.REFUSE)
    assert code_of(resolver.ask(WEB, question(name), token=1, now=0, by_tcp=False)) == code
    assert resolver.counts.forwarded == 0


def test_an_early_query_waits_until_the_clients_servers_are_known() -> None:
    resolver = with_client(made(), OtherNames.HOLD)
    assert code_of(resolver.ask(WEB, question("www."), token=1, now=0, by_tcp=False)) == "NOERROR"
    assert resolver.ask(WEB, question("www.example."), token=2, now=0, by_tcp=False) is LATER
    resolver.tick(0.1)
    with_client(resolver, OtherNames.REFUSE)
    assert resolver.next_deadline() <= 0.1
    resolver.tick(0.1)
    (reply,) = (each for each in resolver.take_output() if isinstance(each, Reply))
    assert (reply.token, code_of(reply.data), resolver.counts.forwarded) == (2, "REFUSED", 0)


def test_early_queries_are_forwarded_when_they_are_too_many_or_have_waited_for_a_second() -> None:
    resolver = with_client(made(), OtherNames.HOLD)
    for token in range(MAX_HELD_OF_CLIENT + 1):
        assert resolver.ask(WEB, question("www.example."), token=token, now=0, by_tcp=False) is LATER
    assert resolver.counts.forwarded == 1
    resolver.tick(1)
    assert resolver.counts.forwarded == MAX_HELD_OF_CLIENT + 1


def test_an_unknown_address_of_a_physical_network_is_asked_for_upstream() -> None:
    office = NamedNetwork("office", "q", (("10.0.0.0/24", None),), is_physical=True)
    desk = Desk([*world(), change("network", "other", office)])
    assert desk.lookup(OTHER, "2.0.0.10.in-addr.arpa.", "PTR") == ["www.office.plait.internal."]
    assert desk.lookup(OTHER, "200.0.0.10.in-addr.arpa.", "PTR") == "elsewhere"


def test_another_zone_holds_from_the_next_answer_on() -> None:
    resolver = made()
    resolver.configure(Settings(zone="corp.example", servers=()), 0.0)
    resolver.replace(world())
    answer = resolver.ask(WEB, question("www.corp.example."), token=1, now=0, by_tcp=False)
    assert isinstance(answer, bytes)
    assert dns.message.from_wire(answer).answer


def test_a_client_that_asks_too_much_hears_nothing_for_a_while_and_others_hear_all() -> None:
    limits = ClientLimits(rate_per_s=10, burst=20)
    assert [limits.admits(WEB, 0.0) for _ in range(25)].count(True) == 20
    assert limits.admits(OTHER, 0.0)
    assert not limits.admits(WEB, 0.05)
    assert [limits.admits(WEB, 1.0) for _ in range(25)].count(True) == 10
    limits.keep({OTHER})
    assert limits.admits(WEB, 1.0)


def test_messages_come_out_as_they_went_in_however_they_are_cut() -> None:
    messages = [
        Hello("1.0", 5, 6),
        Configure(Settings(servers=("192.0.2.1",))),
        *whole(world()),
        Changes((change("endpoint", "x", None),)),
        Report("wrong", 1, 2, 3),
        End(),
    ]
    data = b"".join(map(encode, messages))
    for size in (1, 7, 1000, len(data)):
        reader, received = Reader(), []
        for at in range(0, len(data), size):
            received += reader.feed(data[at : at + size])
        assert received == messages


def test_many_entries_are_sent_in_portions_of_which_only_the_last_completes() -> None:
    entries = [change("endpoint", str(number), None) for number in range(2500)]
    portions = list(whole(entries))
    assert [portion.is_complete for portion in portions] == [False, False, True]
    assert [each for portion in portions for each in portion.entries] == entries
    assert list(whole([])) == [Changes(())]


@pytest.mark.parametrize("data", [b"\xff\xff\xff\xff", b"\0\0\0\1\xc1", b"\0\0\0\2\x81\xa1"])
def test_reader_refuses_malformed_data(data: bytes) -> None:
    with pytest.raises(MalformedMessage):
        Reader().feed(data)


def test_the_servers_of_a_host_are_those_that_its_c_library_asks() -> None:
    text = "search x\nnameserver 192.0.2.1\n# nameserver 192.0.2.9\nnameserver nonsense\nnameserver\n"
    assert servers(text + "nameserver 192.0.2.1\nnameserver fe80::1%eth0\n") == ("192.0.2.1", "fe80::1%eth0")
    assert len(servers("".join(f"nameserver 192.0.2.{n}\n" for n in range(9)))) == 3


def test_the_options_of_a_host_count_as_far_as_a_forwarder_is_concerned() -> None:
    text = "options timeout:2 attempts:9 ndots:5 rotate\n#options use-vc\noptions timeout:1 timeout:x edns0\n"
    assert options(text) == ServerOptions(next_after_s=1, attempts=5, rotates=True)
    assert options("options use-vc timeout:99\nnameserver 192.0.2.1") == ServerOptions(30, uses_tcp=True)
    assert options("options\n\noption timeout:5\n") == ServerOptions()


@given(st.binary(max_size=400))
def test_any_bytes_are_understood_or_not(data: bytes) -> None:
    parse_answer(data)


@given(st.data())
def test_any_broken_answer_is_understood_or_not(data: st.DataObject) -> None:
    text = (
        "id 1\nopcode QUERY\nrcode NOERROR\nflags QR RD RA\nedns 0\n;QUESTION\nwww.example. IN A\n;ANSWER\n"
        'www.example. 60 IN CNAME a.example.\na.example. 30 IN A 192.0.2.1\na.example. 30 IN TXT "x" "y"\n'
        "a.example. 30 IN SRV 0 0 1 b.example.\na.example. 30 IN HTTPS 1 . alpn=h2\n;AUTHORITY\n"
        "example. 5 IN SOA a. b. 1 2 3 4 5\n;ADDITIONAL\n"
    )
    whole_answer = bytearray(dns.message.from_text(text).to_wire())
    for _ in range(data.draw(st.integers(1, 6))):
        whole_answer[data.draw(st.integers(0, len(whole_answer) - 1))] = data.draw(st.integers(0, 255))
    parse_answer(bytes(whole_answer[: data.draw(st.integers(12, len(whole_answer)))]))
