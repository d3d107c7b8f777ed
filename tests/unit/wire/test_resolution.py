"""Questions about addresses, and their answers: as others write them, and with every byte wrong."""

import ipaddress
import random
from collections.abc import Callable

import pytest
from tests.support.traffic import crafted

from plait.wire.announcement import Announcement, encode_announcement
from plait.wire.errors import MalformedMessage
from plait.wire.resolution import ResolvedAddress, Sender, decode_answer, decode_question, encode_question

MAC, OTHER = "02:00:00:00:00:01", "02:00:00:00:00:aa"
V4, V6 = Sender(MAC, "203.0.113.20"), Sender(MAC, "2001:db8:ffff::20")


def arp(
    operation: int, *, sender: str = "203.0.113.1", target: str = "203.0.113.20", mac: str = OTHER
) -> bytes:
    return crafted.arp(mac, MAC, operation=operation, sender=(mac, sender), target=(MAC, target))


def advertisement(
    *,
    flags: int = 0x60,
    target: str = "2001:db8:ffff::1",
    to: str = "2001:db8:ffff::20",
    options: bytes = bytes.fromhex("02010200000000aa"),
    hops: int = 255,
    kind: int = 136,
) -> bytes:
    source = "2001:db8:ffff::1"
    body = bytes((kind, 0, 0, 0, flags, 0, 0, 0)) + ipaddress.IPv6Address(target).packed + options
    return crafted.icmpv6((OTHER, source), (MAC, to), body, hops=hops)


def test_a_question_goes_to_all_and_is_understood() -> None:
    asked = encode_question(V4, "203.0.113.1")

    zero = ("00:00:00:00:00:00", "203.0.113.1")
    assert asked == crafted.arp(MAC, crafted.BROADCAST, operation=1, sender=(MAC, V4.address), target=zero)


def test_a_solicitation_goes_to_the_addresss_own_group() -> None:
    asked = encode_question(V6, "2001:db8:ffff::12:3456")

    assert asked[:6].hex(":") == "33:33:ff:12:34:56"
    assert asked[38:54] == bytes.fromhex("ff0200000000000000000001ff123456")
    assert asked[21] == 255
    assert asked[54:56] == bytes((135, 0))
    assert asked[78:] == bytes.fromhex("0101020000000001")


def test_solicitation_has_no_source_mac_when_the_sender_has_no_address() -> None:
    asked = encode_question(Sender(MAC, "::"), "2001:db8:ffff::12:3456")
    assert len(asked) == 78


def test_a_probe_goes_to_one_alone() -> None:
    probe = encode_question(V6, "2001:db8:ffff::1", to_mac=OTHER)

    assert (probe[:6].hex(":"), probe[38:54]) == (OTHER, probe[62:78])
    assert encode_question(V4, "203.0.113.1", to_mac=OTHER)[:6].hex(":") == OTHER


@pytest.mark.parametrize(("sender", "address"), [(V4, "203.0.113.1"), (V6, "2001:db8:ffff::1")])
def test_encoded_question_decodes_to_its_address(sender: Sender, address: str) -> None:
    assert decode_question(encode_question(sender, address)) == address


@pytest.mark.parametrize("frame", [b"", arp(2), arp(1, target="203.0.113.1"), advertisement()])
def test_answers_and_announcements_ask_for_nothing(frame: bytes) -> None:
    with pytest.raises(MalformedMessage):
        decode_question(frame)


def test_families_do_not_mix() -> None:
    with pytest.raises(ValueError, match="different IP versions"):
        encode_question(V4, "2001:db8::1")


@pytest.mark.parametrize(
    ("frame", "answer"),
    [
        (arp(2), ResolvedAddress("203.0.113.1", OTHER, True, True)),
        (arp(2, target="203.0.113.1"), ResolvedAddress("203.0.113.1", OTHER, False, True)),
        (arp(1, target="203.0.113.1"), ResolvedAddress("203.0.113.1", OTHER, False, True)),
        (advertisement(), ResolvedAddress("2001:db8:ffff::1", OTHER, True, True)),
        (advertisement(flags=0x40), ResolvedAddress("2001:db8:ffff::1", OTHER, True, False)),
        (advertisement(options=b""), ResolvedAddress("2001:db8:ffff::1", None, True, True)),
        (advertisement(flags=0x20, to="ff02::1"), ResolvedAddress("2001:db8:ffff::1", OTHER, False, True)),
        (
            advertisement(options=bytes.fromhex("0e0100000000000002010200000000aa")),
            ResolvedAddress("2001:db8:ffff::1", OTHER, True, True),
        ),
    ],
)
def test_answers_and_announcements_are_understood(frame: bytes, answer: ResolvedAddress) -> None:
    assert decode_answer(frame) == answer


@pytest.mark.parametrize("address", ["203.0.113.7", "2001:db8:ffff::7"])
def test_own_announcement_decodes_like_any_other(address: str) -> None:
    answer = decode_answer(encode_announcement(Announcement(MAC, address)))

    assert (answer.address, answer.mac, answer.is_solicited, answer.is_override) == (
        address,
        MAC,
        False,
        True,
    )


@pytest.mark.parametrize(
    ("frame", "field"),
    [
        (arp(1), "arp operation"),
        (arp(3), "arp operation"),
        (arp(2, sender="0.0.0.0"), "arp sender"),
        (arp(2, sender="224.0.0.1"), "arp sender"),
        (arp(2, sender="255.255.255.255"), "arp sender"),
        (arp(2, mac="03:00:00:00:00:01"), "mac"),
        (arp(2, mac="00:00:00:00:00:00"), "mac"),
        (arp(2)[:40], "arp"),
        (advertisement(hops=64), "ipv6"),
        (advertisement(kind=135), "icmpv6"),
        (advertisement(target="ff02::1"), "icmpv6 target"),
        (advertisement(to="ff02::1"), "icmpv6 target"),
        (advertisement(options=bytes(8)), "nd option"),
        (advertisement(options=b"\2"), "nd option"),
        (advertisement(options=bytes.fromhex("0205aaaaaaaaaaaa")), "nd option"),
        (advertisement(options=bytes.fromhex("02010300000000aa")), "mac"),
        (b"", "frame"),
        (bytes(14), "ethertype"),
    ],
)
def test_invalid_answer_is_refused_by_its_field(frame: bytes, field: str) -> None:
    with pytest.raises(MalformedMessage) as raised:
        decode_answer(frame)
    assert raised.value.field == field


@pytest.mark.parametrize(
    ("decode", "frame"),
    [
        (decode_answer, arp(2)),
        (decode_answer, advertisement()),
        (decode_question, encode_question(V4, "203.0.113.1")),
        (decode_question, encode_question(V6, "2001:db8:ffff::1")),
    ],
)
def test_every_beginning_and_every_flipped_bit_is_understood_or_refused(
    decode: Callable[[bytes], object], frame: bytes
) -> None:
    generator = random.Random(7)
    broken = [frame[:length] for length in range(len(frame))]
    for at in range(len(frame) * 8):
        flipped = bytearray(frame)
        flipped[at // 8] ^= 1 << at % 8
        broken.append(bytes(flipped))
    broken += [frame[:14] + generator.randbytes(generator.randrange(200)) for _ in range(2000)]
    for each in broken:
        try:
            decode(each)
        except MalformedMessage:
            continue
