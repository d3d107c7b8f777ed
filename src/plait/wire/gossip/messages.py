"""The messages of the gossip protocol. A packet is a MessagePack array: [sender, [message, ...]].

Every message is an array that begins with its number: [0, number, target] is a Ping. Messages that are too
large for a datagram go by TCP, in the same form. `reach/gossip/node.py` explains their use.
"""

from collections.abc import Callable, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from plait.wire.errors import MalformedMessage
from plait.wire.gossip.signing import SIGNATURE_BYTES

MAX_DATAGRAM_BYTES = 1400
"""The size of an encrypted packet that no underlay fragments."""

MAX_NAME_LENGTH = 255

Name = Annotated[str, Meta(min_length=1, max_length=MAX_NAME_LENGTH)]
Topic = Annotated[str, Meta(max_length=MAX_NAME_LENGTH)]
"""The subject of records: the id of a network, or "" for the cluster itself."""
Version = Annotated[int, Meta(ge=0, lt=2**62)]
Number = Annotated[int, Meta(ge=0)]
MAX_DEAD_S = 10**9
Sum = Annotated[int, Meta(ge=0)]
"""64 bits: MessagePack has no larger ones."""


Signature = Annotated[bytes, Meta(min_length=SIGNATURE_BYTES, max_length=SIGNATURE_BYTES)]


class Message(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The base of all messages."""


class Ping(Message, tag=0, frozen=True):
    """Asks whether `target` is alive. Answered by an Ack of the same number."""

    number: Number
    target: Name


class Ack(Message, tag=1, frozen=True):
    """The sender is alive; or, in answer to PingFor, the target is."""

    number: Number


class Nack(Message, tag=2, frozen=True):
    """The sender is alive, but the target of PingFor did not answer it."""

    number: Number


class PingFor(Message, tag=3, frozen=True):
    """Asks the receiver to ping `target`."""

    number: Number
    target: Name
    address: Name


class Accusation(Message, tag=4, frozen=True):
    """`target` does not answer `accuser`, or has been dead for this many seconds.

    The accusation is void once `target` has sent anything newer than `version`.
    """

    target: Name
    version: Version
    is_dead: bool
    accuser: Name
    dead_for_s: Annotated[int, Meta(ge=0, le=MAX_DEAD_S)] = 0


class Delta(Message, tag=5, frozen=True):
    """The records of `owner` on `topic`, at `version`: all changes since `base`; None: removed.

    Base 0: all records, whatever the receiver had before. `signature` is the owner's, over all its current
    records (`reach/gossip/authors.py`).
    """

    topic: Topic
    owner: Name
    base: Version
    version: Version
    records: tuple[tuple[Name, bytes | None], ...]
    signature: Signature


class Compare(Message, tag=6, frozen=True):
    """A checksum over all that the sender knows on `topic`. If it differs, the hosts compare parts."""

    topic: Topic
    sum: Sum


class Parts(Message, tag=7, frozen=True):
    """The same checksum for every part of the owners."""

    topic: Topic
    sums: Annotated[tuple[Sum, ...], Meta(max_length=64)]


class Heads(Message, tag=8, frozen=True):
    """The version of each owner's records on `topic`, and the dead owners: complete for those of `parts`.

    `parts` has a bit for each part. The host with newer records sends them; the other one asks.
    """

    topic: Topic
    parts: Sum
    versions: tuple[tuple[Name, Version, bool], ...]


class Want(Message, tag=9, frozen=True):
    """Asks for the records of these owners after the given versions."""

    topic: Topic
    versions: tuple[tuple[Name, Version], ...]


class Ask(Message, tag=10, frozen=True):
    """Asks for all records on `topic`: the sender is new."""

    topic: Topic


class UpToDate(Message, tag=11, frozen=True):
    """Ends the answer to Ask: these were all records that the sender has on `topic`."""

    topic: Topic


AnyMessage = (
    Ping | Ack | Nack | PingFor | Accusation | Delta | Compare | Parts | Heads | Want | Ask | UpToDate
)


class Packet(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The messages that one host sends together."""

    sender: Name
    messages: tuple[AnyMessage, ...]


encode: Callable[[AnyMessage], bytes] = msgspec.msgpack.Encoder().encode
"""Encode one message, for `packet`."""

_decoder = msgspec.msgpack.Decoder(Packet)


def packet(sender: bytes, messages: Sequence[bytes]) -> bytes:
    """Put encoded messages into one packet; `sender` is encoded, too (`encoded_name`)."""
    # MessagePack: an array of 2, and in it an array with a length of 32 bits.
    return b"".join((b"\x92", sender, b"\xdd", len(messages).to_bytes(4, "big"), *messages))


def encoded_name(name: str) -> bytes:
    return msgspec.msgpack.encode(name)


def decode(data: bytes) -> Packet:
    """Read a packet. Raises MalformedMessage."""
    try:
        return _decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise MalformedMessage("gossip packet", 0, str(error)) from None
