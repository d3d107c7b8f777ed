"""Pings: their identifier, and the reply to one.

Both families: type, code, checksum, identifier, sequence number (RFC 792; RFC 4443, section 4). Extension
headers are not skipped.
"""

from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ECHO_REPLY,
    ECHO_REPLY_V6,
    ETH_IPV4,
    ETH_IPV6,
    ETHERNET_HEADER_BYTES,
    PROTO_ICMP,
    PROTO_ICMPV6,
    checksum,
)

_CHECKSUM_AT, _IDENTIFIER_AT, _HEAD_BYTES = 2, 4, 8
_IPV4_BYTES, _IPV6_BYTES = 20, 40
_HOPS = 64


def identifier(frame: bytes) -> int:
    """Return the identifier of a ping or its answer. Raises MalformedMessage."""
    return _number(frame, _message_at(frame) + _IDENTIFIER_AT)


def with_identifier(frame: bytes, identifier: int) -> bytes:
    """The same ping with another number, and with the checksum that follows. Raises MalformedMessage."""
    at = _message_at(frame)
    before, checksum = _number(frame, at + _IDENTIFIER_AT), _number(frame, at + _CHECKSUM_AT)
    # RFC 1624, section 3: the new checksum follows from the old one and from what is exchanged.
    total = (~checksum & 0xFFFF) + (~before & 0xFFFF) + identifier
    total = (total & 0xFFFF) + (total >> 16)
    total = (total & 0xFFFF) + (total >> 16)
    replaced = (~total & 0xFFFF).to_bytes(2, "big") + identifier.to_bytes(2, "big")
    return frame[: at + _CHECKSUM_AT] + replaced + frame[at + _IDENTIFIER_AT + 2 :]


def reply(frame: bytes) -> bytes:
    """Return the answer to a ping, from the address that was asked. Raises MalformedMessage.

    Options of an IPv4 header are left out.
    """
    at = _message_at(frame)
    start, macs = ETHERNET_HEADER_BYTES, frame[6:12] + frame[:6]
    if frame[12:14] == ETH_IPV4.to_bytes(2, "big"):
        message = bytes((ECHO_REPLY, 0, 0, 0)) + frame[at + 4 : start + _number(frame, start + 2)]
        length = (_IPV4_BYTES + len(message)).to_bytes(2, "big")
        head = b"\x45\0" + length + bytes((0, 0, 0, 0, _HOPS, PROTO_ICMP, 0, 0))
        head += frame[start + 16 : start + 20] + frame[start + 12 : start + 16]
        head = _with_checksum(head, 10, head)
        message = _with_checksum(message, 2, message)
    else:
        message = bytes((ECHO_REPLY_V6, 0, 0, 0)) + frame[at + 4 : at + _number(frame, start + 4)]
        addresses = frame[start + 24 : at] + frame[start + 8 : start + 24]
        length = len(message).to_bytes(2, "big")
        head = b"\x60\0\0\0" + length + bytes((PROTO_ICMPV6, _HOPS)) + addresses
        # Source: RFC 8200, section 8.1.
        message = _with_checksum(message, 2, addresses + length + bytes((0, PROTO_ICMPV6)) + message)
    return macs + frame[12:14] + head + message


def _with_checksum(data: bytes, at: int, over: bytes) -> bytes:
    return data[:at] + checksum(over).to_bytes(2, "big") + data[at + 2 :]


def _message_at(frame: bytes) -> int:
    eth_type, packet = frame[12:14], frame[ETHERNET_HEADER_BYTES:]
    if eth_type == ETH_IPV4.to_bytes(2, "big") and len(packet) > 9 and packet[9] == PROTO_ICMP:
        at = ETHERNET_HEADER_BYTES + (packet[0] & 15) * 4
    elif eth_type == ETH_IPV6.to_bytes(2, "big") and len(packet) > 6 and packet[6] == PROTO_ICMPV6:
        at = ETHERNET_HEADER_BYTES + _IPV6_BYTES
    else:
        raise MalformedMessage("echo", 12, "neither ICMP nor ICMPv6")
    if len(frame) < at + _HEAD_BYTES:
        raise MalformedMessage("echo", at, f"{len(frame) - at} bytes, its head has {_HEAD_BYTES}")
    return at


def _number(frame: bytes, at: int) -> int:
    return int.from_bytes(frame[at : at + 2], "big")
