"""Messages about the numbers of connections."""

import random
from contextlib import suppress

import pytest

from plait.features.direct.numbering import Accept, Message, Offer, Refuse, decode_message, encode_message
from plait.wire.errors import MalformedMessage

OFFER = Offer(50000, "tcp", "c" * 63, 65535, "s" * 63, 0)
MESSAGES = (OFFER, Accept(OFFER), Refuse(49152))


@pytest.mark.parametrize("message", MESSAGES, ids=lambda each: type(each).__name__)
def test_a_message_is_read_as_it_was_written(message: Message) -> None:
    assert decode_message(encode_message(message)) == message


@pytest.mark.parametrize("payload", [b"", b"\x92\x03\xce\x00\x01\x00\x00", b"\x92\x09\x01", b"\x91" * 257])
def test_other_bytes_are_refused(payload: bytes) -> None:
    with pytest.raises(MalformedMessage):
        decode_message(payload)


@pytest.mark.parametrize("seed", range(3))
def test_damaged_messages_raise_one_exception_only(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(2000):
        damaged = bytearray(encode_message(chance.choice(MESSAGES)))
        for _ in range(chance.randint(1, 4)):
            damaged[chance.randrange(len(damaged))] = chance.randrange(256)
        with suppress(MalformedMessage):
            decode_message(bytes(damaged[: chance.choice([None, chance.randrange(len(damaged))])]))
