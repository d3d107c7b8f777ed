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
)
from plait.wire.ip_packet import IPV6_HEADER, icmpv6_packet, ipv4_packet, with_checksum

_CHECKSUM_AT, _IDENTIFIER_AT, _HEAD_BYTES = 2, 4, 8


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
        asker, asked = frame[start + 12 : start + 16], frame[start + 16 : start + 20]
        packet = ipv4_packet(asked, asker, PROTO_ICMP, with_checksum(message), flags=0)
    else:
        message = bytes((ECHO_REPLY_V6, 0, 0, 0)) + frame[at + 4 : at + _number(frame, start + 4)]
        asker, asked = frame[start + 8 : start + 24], frame[start + 24 : at]
        packet = icmpv6_packet(asked, asker, message)
    return macs + frame[12:14] + packet


def _message_at(frame: bytes) -> int:
    eth_type, packet = frame[12:14], frame[ETHERNET_HEADER_BYTES:]
    if eth_type == ETH_IPV4.to_bytes(2, "big") and len(packet) > 9 and packet[9] == PROTO_ICMP:
        at = ETHERNET_HEADER_BYTES + (packet[0] & 15) * 4
    elif eth_type == ETH_IPV6.to_bytes(2, "big") and len(packet) > 6 and packet[6] == PROTO_ICMPV6:
        at = ETHERNET_HEADER_BYTES + IPV6_HEADER.size
    else:
        raise MalformedMessage("echo", 12, "neither ICMP nor ICMPv6")
    if len(frame) < at + _HEAD_BYTES:
        raise MalformedMessage("echo", at, f"{len(frame) - at} bytes, its head has {_HEAD_BYTES}")
    return at


def _number(frame: bytes, at: int) -> int:
    return int.from_bytes(frame[at : at + 2], "big")
