"""ICMP errors: they inform a sender that its packet was not delivered.

IPv4  an 8-byte head: type, code, checksum, and in the last two the MTU, where it is about that
      (RFC 792; RFC 1191, section 4); then the packet, as RFC 1812, section 4.3.2.3 has it
IPv6  the same with an MTU of four bytes (RFC 4443, section 3), and a checksum over addresses, too
"""

from enum import Enum
from struct import Struct

from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ETH_IPV4,
    ETH_IPV6,
    ETHERNET_HEADER_BYTES,
    PROTO_ICMP,
    PROTO_ICMPV6,
    TOO_BIG_V6,
    checksum,
)
from plait.wire.offender import Offender, offender

_IPV4 = Struct("!BBHHHBBH4s4s")
_ICMP = Struct("!BBHHH")
_ICMPV6 = Struct("!BBHI")
_NEXT_HEADER_AT = ETHERNET_HEADER_BYTES + 6
_ADDRESSES_AT = ETHERNET_HEADER_BYTES + 8
_ICMPV6_AT = ETHERNET_HEADER_BYTES + 40
_DONT_FRAGMENT = 0x4000
_INTERNETWORK_CONTROL = 0xC0
"""The precedence of errors (RFC 1812, section 4.3.2.5)."""
_HOPS = 64


class IcmpError(Enum):
    """The kinds of errors: (type, code) of ICMP, and of ICMPv6."""

    TOO_BIG = (3, 4), (2, 0)
    TIME_EXCEEDED = (11, 0), (3, 0)
    NO_ROUTE = (3, 0), (1, 0)
    NO_HOST = (3, 1), (1, 3)
    NO_PORT = (3, 3), (1, 4)


def icmp_error(
    error: IcmpError, about: Offender, *, source_mac: bytes, source: bytes, to_mac: bytes, mtu_bytes: int = 0
) -> bytes:
    """Return the frame that informs the sender of `about`. Addresses are packed; `mtu_bytes` is what fits."""
    of_v4, of_v6 = error.value
    if len(source) == 16:
        eth_type = ETH_IPV6
        packet = _packet_v6(of_v6, mtu_bytes, about.quoted, source, about.source)
    else:
        eth_type = ETH_IPV4
        packet = _packet_v4(of_v4, mtu_bytes, about.quoted, source, about.source)
    return to_mac + source_mac + eth_type.to_bytes(2, "big") + packet


def too_big(frame: bytes, mtu_bytes: int) -> bytes | None:
    """Return the frame that informs the sender of `frame` (a beginning is enough) that `mtu_bytes` fit.

    It comes from the packet's destination, because a layer-2 network has no address of its own. So it is also
    sent for packets without "don't fragment": a router would fragment them, a switch can't, and a sender that
    knows the size does. None where no error may be sent. Raises MalformedMessage.
    """
    about = offender(frame)
    if about is None:
        return None
    return icmp_error(
        IcmpError.TOO_BIG,
        about,
        source_mac=about.destination_mac,
        source=about.destination,
        to_mac=about.source_mac,
        mtu_bytes=mtu_bytes,
    )


def reported_mtu_bytes(frame: bytes) -> int:
    """Return the MTU in an ICMPv6 "packet too big". Raises MalformedMessage for any other frame.

    Source: RFC 4443, section 3.2; extension headers are not skipped.
    """
    if len(frame) < _ICMPV6_AT + _ICMPV6.size:
        raise MalformedMessage("icmpv6", len(frame), "no whole head")
    kind, _, _, mtu_bytes = _ICMPV6.unpack_from(frame, _ICMPV6_AT)
    if frame[_NEXT_HEADER_AT] != PROTO_ICMPV6 or kind != TOO_BIG_V6:
        raise MalformedMessage("icmpv6", _ICMPV6_AT, "not of packets that are too big")
    return int(mtu_bytes)


def with_mtu(frame: bytes, mtu_bytes: int) -> bytes:
    """Return the "packet too big" with another MTU in it. Raises MalformedMessage for any other frame."""
    reported_mtu_bytes(frame)
    quoted = frame[_ICMPV6_AT + _ICMPV6.size :]
    message = _ICMPV6.pack(*IcmpError.TOO_BIG.value[1], 0, mtu_bytes) + quoted
    pseudo_header = _pseudo_header(frame[_ADDRESSES_AT:_ICMPV6_AT], message)
    return frame[:_ICMPV6_AT] + _with_checksum(message, pseudo_header)


def _packet_v4(
    kind: tuple[int, int], mtu_bytes: int, quoted: bytes, source: bytes, destination: bytes
) -> bytes:
    icmp = _with_checksum(_ICMP.pack(*kind, 0, 0, mtu_bytes) + quoted, b"")
    total = _IPV4.size + len(icmp)
    header = _IPV4.pack(
        0x45, _INTERNETWORK_CONTROL, total, 0, _DONT_FRAGMENT, _HOPS, PROTO_ICMP, 0, source, destination
    )
    return header[:10] + checksum(header).to_bytes(2, "big") + header[12:] + icmp


def _packet_v6(
    kind: tuple[int, int], mtu_bytes: int, quoted: bytes, source: bytes, destination: bytes
) -> bytes:
    body = _ICMPV6.pack(*kind, 0, mtu_bytes) + quoted
    icmp = _with_checksum(body, _pseudo_header(source + destination, body))
    lengths = len(icmp).to_bytes(2, "big") + bytes((PROTO_ICMPV6, _HOPS))
    return b"\x60\0\0\0" + lengths + source + destination + icmp


def _pseudo_header(addresses: bytes, message: bytes) -> bytes:
    """Source: RFC 8200, section 8.1."""
    return addresses + len(message).to_bytes(4, "big") + bytes((0, 0, 0, PROTO_ICMPV6))


def _with_checksum(message: bytes, pseudo_header: bytes) -> bytes:
    return message[:2] + checksum(pseudo_header + message).to_bytes(2, "big") + message[4:]
