"""Messages by which two hosts agree on the number of a connection that takes no tunnel.

Each is one UDP datagram with an array of MessagePack: its tag, then its fields.
"""

from typing import Annotated, Literal

import msgspec

from plait.wire.errors import MalformedMessage

MAX_MESSAGE_BYTES = 256

_Port = Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]
_Id = Annotated[str, msgspec.Meta(max_length=63)]


class Offer(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The sender's host gives `number` to a connection between two endpoints, named by their ports' ids."""

    number: _Port
    protocol: Literal["tcp", "udp"]
    client: _Id
    client_port: _Port
    server: _Id
    server_port: _Port


class Accept(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The sender's switch is ready for the packets of an offer."""

    offer: Offer


class Refuse(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The sender has no connection with `number`, or no capacity for one."""

    number: _Port


Message = Offer | Accept | Refuse

_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode_message(message: Message) -> bytes:
    """Return the payload of the datagram."""
    return msgspec.msgpack.encode(message)


def decode_message(payload: bytes) -> Message:
    """Decode the payload of a datagram. Raises MalformedMessage."""
    if len(payload) > MAX_MESSAGE_BYTES:
        raise MalformedMessage("direct message", MAX_MESSAGE_BYTES, f"{len(payload)} bytes are too many")
    try:
        return _decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise MalformedMessage("direct message", 0, "it is neither an offer nor an answer to one") from None
