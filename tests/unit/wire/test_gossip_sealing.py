"""Sealed packets: only who has the key can say something, and only once."""

from itertools import pairwise

import pytest

from plait.wire.gossip.encryption import OVERHEAD_BYTES, WINDOW, PacketCipher, Refused, Undecryptable
from plait.wire.gossip.messages import MAX_DATAGRAM_BYTES

OLD, NEW = b"o" * 32, b"n" * 32
ONE, OTHER = b"session one ", b"session two "


def refused(seal: PacketCipher, data: bytes) -> Refused:
    with pytest.raises(Undecryptable) as caught:
        seal.open(data)
    return caught.value.reason


def test_sealed_packet_opens_only_with_its_key() -> None:
    sealed = PacketCipher([OLD], ONE).seal(b"hello")
    assert PacketCipher([OLD], OTHER).open(sealed) == b"hello"
    assert b"hello" not in sealed
    assert refused(PacketCipher([NEW], OTHER), sealed) is Refused.UNKNOWN_KEY


@pytest.mark.parametrize("place", range(OVERHEAD_BYTES + 5))
def test_a_changed_byte_is_refused_wherever_it_is(place: int) -> None:
    sealed = bytearray(PacketCipher([OLD], ONE).seal(b"hello"))
    sealed[place] ^= 1
    assert refused(PacketCipher([OLD], OTHER), bytes(sealed)) in (Refused.FORGED, Refused.UNKNOWN_KEY)


@pytest.mark.parametrize("length", [0, 1, OVERHEAD_BYTES - 1])
def test_short_packet_is_refused(length: int) -> None:
    assert refused(PacketCipher([OLD], OTHER), bytes(length)) is Refused.SHORT


def test_a_packet_counts_once_in_whatever_order_packets_come() -> None:
    sender, receiver = PacketCipher([OLD], ONE), PacketCipher([OLD], OTHER)
    sealed = [sender.seal(b"%d" % number) for number in range(5)]
    for number in (3, 0, 4, 1, 2):
        assert receiver.open(sealed[number]) == b"%d" % number
        assert refused(receiver, sealed[number]) is Refused.REPLAYED
    assert {refused(receiver, each) for each in sealed} == {Refused.REPLAYED}


def test_packet_older_than_the_replay_window_is_refused() -> None:
    sender, receiver = PacketCipher([OLD], ONE), PacketCipher([OLD], OTHER)
    early = [sender.seal(b"") for _ in range(2)]
    for _ in range(WINDOW - 1):
        last = sender.seal(b"")
    receiver.open(last)
    assert refused(receiver, early[0]) is Refused.REPLAYED
    assert receiver.open(early[1]) == b""


def test_a_forged_number_does_not_move_the_window() -> None:
    sender, receiver = PacketCipher([OLD], ONE), PacketCipher([OLD], OTHER)
    sealed = sender.seal(b"hello")
    far = sealed[:16] + (2**40).to_bytes(8, "big") + sealed[24:]
    assert refused(receiver, far) is Refused.FORGED
    assert receiver.open(sealed) == b"hello"


def test_keys_are_changed_without_loss_while_hosts_are_at_different_steps() -> None:
    """Each step is one that every two neighbours in it understand."""
    steps = ([OLD], [OLD, NEW], [NEW, OLD], [NEW])
    for before, after in pairwise(steps):
        one, other = PacketCipher(before, ONE), PacketCipher(after, OTHER)
        assert other.open(one.seal(b"x")) == one.open(other.seal(b"x")) == b"x"


def test_a_host_goes_on_counting_when_its_keys_change() -> None:
    sender, receiver = PacketCipher([OLD], ONE), PacketCipher([OLD, NEW], OTHER)
    first = sender.seal(b"1")
    sender.use([NEW, OLD])
    assert [receiver.open(each) for each in (sender.seal(b"2"), first)] == [b"2", b"1"]
    receiver.use([NEW])
    assert refused(receiver, first) is Refused.UNKNOWN_KEY


@pytest.mark.parametrize("keys", [[], [b"short"], [OLD, b""]])
def test_a_ring_without_a_whole_key_is_refused(keys: list[bytes]) -> None:
    with pytest.raises(ValueError, match="at least one key"):
        PacketCipher(keys, ONE)


def test_room_is_left_for_what_sealing_adds() -> None:
    assert (
        len(PacketCipher([OLD], ONE).seal(bytes(MAX_DATAGRAM_BYTES - OVERHEAD_BYTES))) == MAX_DATAGRAM_BYTES
    )
