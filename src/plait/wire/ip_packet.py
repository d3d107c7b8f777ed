"""Builds IP packets and their Ethernet frames. Addresses are packed.

Source: RFC 791, section 3.1; RFC 8200, sections 3 and 8.1; RFC 792; RFC 4443, section 2.3.
"""

from struct import Struct

from plait.wire.internet import PROTO_ICMPV6, checksum

IPV4_HEADER = Struct("!BBHHHBBH4s4s")
"""Version and header length, precedence, total length, id, flags, hops, protocol, checksum, addresses."""
IPV6_HEADER = Struct("!IHBB16s16s")
"""Version, length of the payload, next header, hops, addresses."""

USUAL_HOPS = 64
LINK_HOPS = 255
"""The hop limit of neighbour discovery, which proves that no router has forwarded the packet (RFC 4861)."""
INTERNETWORK_CONTROL = 0xC0
"""The precedence of ICMP errors and of IGMP (RFC 1812, section 4.3.2.5; RFC 3376, section 4)."""
_DONT_FRAGMENT = 0x4000


def ethernet_frame(source: bytes, destination: bytes, ethertype: int, payload: bytes) -> bytes:
    return destination + source + ethertype.to_bytes(2, "big") + payload


def ipv4_packet(
    source: bytes,
    destination: bytes,
    protocol: int,
    payload: bytes,
    *,
    hops: int = USUAL_HOPS,
    precedence: int = 0,
    flags: int = _DONT_FRAGMENT,
    options: bytes = b"",
) -> bytes:
    size = IPV4_HEADER.size + len(options)
    fields = 0x40 | size // 4, precedence, size + len(payload), 0, flags, hops, protocol, 0
    return with_checksum(IPV4_HEADER.pack(*fields, source, destination) + options, at=10) + payload


def ipv6_packet(
    source: bytes, destination: bytes, protocol: int, payload: bytes, *, hops: int = USUAL_HOPS
) -> bytes:
    return IPV6_HEADER.pack(6 << 28, len(payload), protocol, hops, source, destination) + payload


def icmpv6_packet(source: bytes, destination: bytes, message: bytes, *, hops: int = USUAL_HOPS) -> bytes:
    """Return the packet of a message whose checksum is still 0."""
    return ipv6_packet(
        source, destination, PROTO_ICMPV6, with_icmpv6_checksum(source + destination, message), hops=hops
    )


def with_checksum(data: bytes, *, at: int = 2) -> bytes:
    """Fill in a checksum that is still 0. ICMP and IGMP have theirs at the default offset."""
    return data[:at] + checksum(data).to_bytes(2, "big") + data[at + 2 :]


def with_icmpv6_checksum(addresses: bytes, message: bytes) -> bytes:
    return message[:2] + payload_checksum(addresses, PROTO_ICMPV6, message).to_bytes(2, "big") + message[4:]


def payload_checksum(addresses: bytes, protocol: int, payload: bytes) -> int:
    """Return the checksum of TCP, UDP or ICMPv6; 0 if the payload has the right one already.

    It also covers the source and destination `addresses`. The pseudo headers of both IP versions add up to
    the same sum.
    """
    return checksum(addresses + len(payload).to_bytes(4, "big") + protocol.to_bytes(4, "big") + payload)
