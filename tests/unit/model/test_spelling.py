"""Values as people write them: each spelling gives the right value, or a refusal with the way out."""

from collections.abc import Callable
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import Transport
from plait.model.security.policy import Protocol

TCP, UDP, ICMP, ANY = Protocol.TCP, Protocol.UDP, Protocol.ICMP, Protocol.ANY


@pytest.mark.parametrize(
    ("parse", "text", "value"),
    [
        (checks.mac, "02ab.cdef.0003", "02:ab:cd:ef:00:03"),
        (checks.mac, "02-AB-CD-EF-00-03", "02:ab:cd:ef:00:03"),
        (checks.mac, "02abcdef0003", "02:ab:cd:ef:00:03"),
        (checks.mac, "2:ab:cd:ef:0:3", "02:ab:cd:ef:00:03"),
        (checks.mac, " 02:AB:cd:ef:00:03\n", "02:ab:cd:ef:00:03"),
        (spelling.protocol, "TCP", (TCP, None)),
        (spelling.protocol, "6", (TCP, None)),
        (spelling.protocol, "17", (UDP, None)),
        (spelling.protocol, "icmpv6", (ICMP, 6)),
        (spelling.protocol, "ipv6-icmp", (ICMP, 6)),
        (spelling.protocol, "icmp", (ICMP, None)),
        (spelling.protocol, "all", (ANY, None)),
        (spelling.protocol, "VRRP", (Protocol("vrrp"), None)),
        (spelling.protocol, "112", (Protocol("vrrp"), None)),
        (spelling.protocol, "ipencap", (Protocol("4"), None)),
        (spelling.protocol, "0", (Protocol("hopopt"), None)),
        (spelling.protocol, "255", (Protocol("255"), None)),
        (spelling.port_range, "80", (80, 80)),
        (spelling.port_range, "80:90", (80, 90)),
        (spelling.port_range, " 80 - 90 ", (80, 90)),
        (spelling.rate, "10mbit", (10_000, None)),
        (spelling.rate, "10mbit/1mbit", (10_000, 1_000)),
        (spelling.rate, "1kbit/64kbit", (1, 64)),
        (spelling.rate, "100 mbit", (100_000, None)),
        (spelling.rate, "100 Mbit/s", (100_000, None)),
        (spelling.rate, "100Mbit/s / 2 Mbit", (100_000, 2_000)),
        (spelling.rate, "1.5gbit", (1_500_000, None)),
        (spelling.rate, "0.064Mbit", (64, None)),
        (spelling.dscp, "0", 0),
        (spelling.dscp, "63", 63),
        (spelling.dscp, "EF", 46),
        (spelling.dscp, "AF41", 34),
        (spelling.dscp, "af13", 14),
        (spelling.dscp, "cs7", 56),
        (spelling.dscp, "va", 44),
        (spelling.dscp, "le", 1),
        (spelling.seconds, "90", 90),
        (spelling.seconds, "500ms", 0.5),
        (spelling.seconds, "1.5 s", 1.5),
        (spelling.seconds, "2m", 120),
        (spelling.seconds, "1D", 86400),
    ],
)
def test_a_value_is_read_in_each_usual_spelling(
    parse: Callable[[str], object], text: str, value: object
) -> None:
    assert parse(text) == value


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("10.0.0.10/24", "10.0.0.10"),
        (" 10.0.0.10 ", "10.0.0.10"),
        ("[fd00::5]", "fd00::5"),
        ("FD00:0::5/64", "fd00::5"),
    ],
)
def test_an_address_is_read_as_other_tools_print_it(text: str, address: str) -> None:
    assert str(spelling.address(text)) == address


@pytest.mark.parametrize(
    ("text", "family", "number"),
    [
        ("8", 4, 8),
        ("echo-request", 4, 8),
        ("Echo-Request", 6, 128),
        ("ping", 6, 128),
        ("packet-too-big", 6, 2),
    ],
)
def test_an_icmp_type_is_a_number_or_a_name(text: str, family: int, number: int) -> None:
    assert spelling.icmp_type(text, family) == number


def test_a_choice_is_taken_in_any_case() -> None:
    assert spelling.choice(Transport, " VXLAN ", "transport") is Transport.VXLAN


@pytest.mark.parametrize(
    ("parse", "text", "says"),
    [
        (spelling.subnet, "10.7.7.7", "did you mean 10.7.7.0/24?"),
        (spelling.subnet, "fd00::7", "did you mean fd00::/64?"),
        (spelling.rate, "10mbps", "may mean bits or bytes: write 10mbit, or 80mbit"),
        (spelling.rate, "1.5MB/s", "may mean bits or bytes: write 1.5mbit, or 12.0mbit"),
        (lambda text: spelling.icmp_type(text, None), "echo-request", "8 in IPv4 and 128 in IPv6"),
        (lambda text: spelling.icmp_type(text, 4), "packet-too-big", "does not exist in IPv4"),
    ],
)
def test_an_ambiguous_spelling_is_refused_with_its_readings(
    parse: Callable[[str], object], text: str, says: str
) -> None:
    with pytest.raises(Invalid) as refusal:
        parse(text)
    assert says in str(refusal.value)


RATES = "", "10", "10mbit/", "/1mbit", "-1mbit", "1e3mbit", "0kbit", "0.5kbit", "١mbit"
MARKS = "64", "-1", "", "af44", "af51", "cs8", "x", "²"
NO_MACS = "", "02", "02:00:00:00:00", "02:00:00:00:00:001", "02ab.cdef.00030", "02ab:cdef:0003:", "gg" * 6


@pytest.mark.parametrize(
    ("parse", "wrong", "says"),
    [
        *((spelling.rate, each, "write it like 500kbit, 10mbit") for each in RATES),
        *((spelling.dscp, each, "choose 0 to 63, or a name like ef") for each in MARKS),
        *((checks.mac, each, "is not six bytes in hex") for each in NO_MACS),
        *((spelling.port_range, each, "write them like 80 or 80-90") for each in ("", "80-", "a", "1-2-3")),
        *((spelling.seconds, each, "like 500ms, 5s, 2m") for each in ("", "-1", "5 weeks", "1e3")),
        *(
            (spelling.address, each, "address")
            for each in ("10.0.0.5/", "10.0.0.5/33", "10.0.0.5/x", "fe80::1%a")
        ),
        *(
            (spelling.protocol, each, "choose tcp, udp, sctp, icmp, any or a number up to 255")
            for each in ("", "http", "256", "-1", "047", "4 7")
        ),
    ],
)
def test_a_wrong_value_is_refused_with_an_example(
    parse: Callable[[str], object], wrong: str, says: str
) -> None:
    with pytest.raises(Invalid, match=says):
        parse(wrong)


def test_a_rate_is_shown_as_it_is_written() -> None:
    for kbit in (1, 999, 1_000, 1_500, 64_000, 1_000_000, 2_500_000):
        assert spelling.rate(spelling.rate_text(kbit)) == (kbit, None)
    assert [spelling.rate_text(each) for each in (1, 2_000, 3_000_000)] == ["1kbit", "2mbit", "3gbit"]


PARSERS = (
    checks.mac,
    spelling.address,
    spelling.subnet,
    spelling.protocol,
    spelling.port_range,
    spelling.rate,
    spelling.dscp,
    spelling.seconds,
    lambda text: spelling.icmp_type(text, 4),
)


@settings(max_examples=150, deadline=None)
@given(st.text("0123456789abcdefmkgst.:-/[] %\0²", max_size=24) | st.text(max_size=12))
@pytest.mark.ci
def test_any_text_is_read_or_refused(text: str) -> None:
    for parse in PARSERS:
        with suppress(Invalid):
            parse(text)


@given(
    st.integers(0, 2**46 - 1), st.sampled_from([(":", 2), ("-", 2), (".", 4), ("", 12), (":", 4), ("", 6)])
)
def test_a_mac_is_the_same_in_every_grouping(number: int, grouping: tuple[str, int]) -> None:
    digits = f"{number << 2 & 0xFEFFFFFFFFFF | 0x020000000000:012x}"
    separator, width = grouping
    canonical = ":".join(digits[at : at + 2] for at in range(0, 12, 2))
    assert checks.mac(separator.join(digits[at : at + width] for at in range(0, 12, width))) == canonical
