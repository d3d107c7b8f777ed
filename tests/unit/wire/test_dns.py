"""Questions as they come in, whole and broken; dnspython says what they should mean."""

from contextlib import suppress

import dns.edns
import dns.flags
import dns.message
import dns.opcode
import dns.rdatatype
import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.wire.dns import Query, decode_query, encode_labels, format_error, labels_of, refusal, text_of
from plait.wire.errors import MalformedMessage


def wire(name: str = "web.example.", type: str = "A", **options: object) -> bytes:
    """With an id of its own: a test's name is to be the same in every process that collects it."""
    return dns.message.make_query(name, type, id=0x1234, **options).to_wire()  # type: ignore[arg-type]


def test_a_question_is_read_as_it_was_written() -> None:
    query = decode_query(wire("WWW.Example.com.", "AAAA", use_edns=0, payload=4096, want_dnssec=True))
    assert query.labels == (b"www", b"example", b"com")
    assert query.question[:17] == b"\3WWW\7Example\3com\0"
    assert (query.type, query.class_, query.has_edns, query.is_dnssec) == (28, 1, True, True)
    assert query.size_bytes == 4096


def test_without_edns_a_client_takes_512_bytes() -> None:
    assert decode_query(wire(use_edns=False)).size_bytes == 512
    assert decode_query(wire(use_edns=0, payload=100)).size_bytes == 512


@pytest.mark.parametrize(
    ("data", "what"),
    [
        (b"", "header"),
        (bytes(11), "header"),
        (bytes(12), "counts"),
        (b"\0\1\x80\0\0\1" + bytes(6), "QR"),
        (b"\0\1\0\0\0\2" + bytes(6) + b"\0\0\1\0\1\0\0\1\0\1", "counts"),
        (b"\0\1\0\0\0\1" + bytes(6), "name"),
        (b"\0\1\0\0\0\1" + bytes(6) + b"\xc0\x0c\0\1\0\1", "name"),
        (b"\0\1\0\0\0\1" + bytes(6) + b"\0\0\1", "question"),
        (b"\0\1\0\0\0\1" + bytes(6) + (b"\x3f" + b"a" * 63) * 4 + b"\0\0\1\0\1", "name"),
        (wire(use_edns=False) + b"x", "message"),
        (wire(use_edns=0)[:-1], "record"),
        (wire(use_edns=False)[:10] + b"\0\1" + wire(use_edns=False)[12:], "name"),
    ],
)
def test_invalid_question_is_refused(data: bytes, what: str) -> None:
    with pytest.raises(MalformedMessage) as caught:
        decode_query(data)
    assert caught.value.field == what


def test_two_edns_records_are_one_too_many() -> None:
    data = wire(use_edns=0)
    opt = data[-11:]
    with pytest.raises(MalformedMessage, match="a second one"):
        decode_query(data[:10] + b"\0\2" + data[12:] + opt)


def test_an_option_that_is_longer_than_its_record_is_refused() -> None:
    data = bytearray(wire(use_edns=0, options=[dns.edns.GenericOption(65001, b"1234")]))
    data[-5] = 9
    with pytest.raises(MalformedMessage, match="longer than the record"):
        decode_query(bytes(data))


def test_a_longest_name_is_read_and_a_longer_one_is_not() -> None:
    longest = encode_labels([b"a" * 63] * 3 + [b"a" * 61])
    assert len(longest) == 255
    head = b"\0\1\0\0\0\1" + bytes(6)
    assert len(decode_query(head + longest + b"\0\1\0\1").labels) == 4
    with pytest.raises(MalformedMessage):
        decode_query(head + encode_labels([b"a" * 63] * 3 + [b"a" * 62]) + b"\0\1\0\1")


def test_a_refusal_is_what_others_understand() -> None:
    query = decode_query(wire("WeB.example.", use_edns=0, want_dnssec=True))
    answer = dns.message.from_wire(refusal(query, 16))
    assert (answer.id, answer.rcode(), answer.edns) == (query.id, 16, 0)
    assert answer.question[0].name.to_text() == "WeB.example."
    assert answer.flags & dns.flags.RD


def test_nobody_answers_an_answer() -> None:
    assert format_error(wire()[:2] + b"\x80\0" + wire()[4:]) is None
    assert format_error(b"short") is None


def test_unknown_operation_gets_not_implemented() -> None:
    update = dns.message.make_query("example.", "SOA")
    update.set_opcode(dns.opcode.UPDATE)
    answer = format_error(update.to_wire())
    assert answer is not None
    assert answer[3] & 0xF == 4


@given(st.binary(max_size=600))
def test_any_bytes_are_a_question_or_malformed(data: bytes) -> None:
    with suppress(MalformedMessage):
        assert isinstance(decode_query(data), Query)
    answer = format_error(data)
    assert answer is None or answer[:2] == data[:2]


@given(st.data())
def test_any_broken_question_is_a_question_or_malformed(data: st.DataObject) -> None:
    broken = bytearray(wire("tasks.web.plait.internal.", "SRV", use_edns=0, payload=1400))
    for _ in range(data.draw(st.integers(1, 4))):
        broken[data.draw(st.integers(0, len(broken) - 1))] = data.draw(st.integers(0, 255))
    with suppress(MalformedMessage):
        decode_query(bytes(broken[: data.draw(st.integers(0, len(broken)))]))


def test_names_are_labels_or_no_names() -> None:
    assert labels_of("Web.Plait.internal.") == (b"web", b"plait", b"internal")
    assert labels_of("a..b") is None
    assert labels_of("x" * 64) is None
    assert text_of((b"we\xff", b"b")) == "we\\255.b"
    assert text_of((b"*", b"a.b<\n")) == "\\042.a\\046b\\060\\010"


@pytest.mark.parametrize(
    ("name", "is_name"),
    [
        ("Web.Example.", True),
        ("a" * 63, True),
        ("a" * 64, False),
        ("ä" * 32, False),
        ("a." * 126 + "a", True),
        ("a." * 126 + "aa", False),
        ("a..b", False),
        ("", False),
    ],
)
def test_a_name_has_labels_of_1_to_63_bytes_and_255_bytes_on_the_wire(name: str, is_name: bool) -> None:
    assert (labels_of(name) is not None) == is_name
