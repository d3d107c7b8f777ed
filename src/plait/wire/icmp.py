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
)
from plait.wire.ip_packet import (
    INTERNETWORK_CONTROL,
    ethernet_frame,
    icmpv6_packet,
    ipv4_packet,
    with_checksum,
    with_icmpv6_checksum,
)
from plait.wire.offender import Offender, offender

_ICMP = Struct("!BBHHH")
_ICMPV6 = Struct("!BBHI")
_NEXT_HEADER_AT = ETHERNET_HEADER_BYTES + 6
_ADDRESSES_AT = ETHERNET_HEADER_BYTES + 8
_ICMPV6_AT = ETHERNET_HEADER_BYTES + 40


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
        packet = icmpv6_packet(source, about.source, _ICMPV6.pack(*of_v6, 0, mtu_bytes) + about.quoted)
    else:
        eth_type = ETH_IPV4
        message = with_checksum(_ICMP.pack(*of_v4, 0, 0, mtu_bytes) + about.quoted)
        packet = ipv4_packet(source, about.source, PROTO_ICMP, message, precedence=INTERNETWORK_CONTROL)
    return ethernet_frame(source_mac, to_mac, eth_type, packet)


def error_from_destination(error: IcmpError, frame: bytes, *, mtu_bytes: int = 0) -> bytes | None:
    """Return an error about `frame` (a beginning is enough), as if its destination had sent it.

    None where no error may be sent. Raises MalformedMessage.
    """
    about = offender(frame)
    if about is None:
        return None
    return icmp_error(
        error,
        about,
        source_mac=about.destination_mac,
        source=about.destination,
        to_mac=about.source_mac,
        mtu_bytes=mtu_bytes,
    )


def too_big(frame: bytes, mtu_bytes: int) -> bytes | None:
    """Return the frame that informs the sender of `frame` (a beginning is enough) that `mtu_bytes` fit.

    It comes from the packet's destination, because a layer-2 network has no address of its own. So it is also
    sent for packets without "don't fragment": a router would fragment them, a switch can't, and a sender that
    knows the size does. None where no error may be sent. Raises MalformedMessage.
    """
    return error_from_destination(IcmpError.TOO_BIG, frame, mtu_bytes=mtu_bytes)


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
    return frame[:_ICMPV6_AT] + with_icmpv6_checksum(frame[_ADDRESSES_AT:_ICMPV6_AT], message)
