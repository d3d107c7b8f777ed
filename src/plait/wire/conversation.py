"""The two ends of a frame's conversation: addresses, protocol and ports, for a line in a log. No payload.

Source: RFC 791, section 3.1; RFC 8200, sections 3 and 4; the first four bytes of TCP, UDP, SCTP and ICMP.
"""

import ipaddress

import msgspec

from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ETH_ARP,
    ETH_IPV4,
    ETH_IPV6,
    ETHERNET_HEADER_BYTES,
    ND_NEIGHBOUR_SOLICITATION,
    PROTO_HOP_BY_HOP,
    PROTO_ICMP,
    PROTO_ICMPV6,
    PROTO_TCP,
    PROTO_UDP,
)
from plait.wire.resolution import decode_question

PROTO_ROUTING, PROTO_FRAGMENT, PROTO_DESTINATION, PROTO_SCTP = 43, 44, 60, 132
MAX_EXTENSIONS = 8
"""The most extension headers that are skipped: a packet with more of them is shown without ports."""

_NAMES = {PROTO_TCP: "tcp", PROTO_UDP: "udp", PROTO_SCTP: "sctp", PROTO_ICMP: "icmp", PROTO_ICMPV6: "icmpv6"}
_WITH_PORTS = (PROTO_TCP, PROTO_UDP, PROTO_SCTP)


class Conversation(msgspec.Struct, frozen=True, gc=False):
    """Fields that are missing or were cut off are None. `protocol`: a name, or the number as text."""

    source: str
    destination: str
    protocol: str
    source_port: int | None = None
    destination_port: int | None = None
    icmp_type: int | None = None
    icmp_code: int | None = None
    tcp_flags: int = 0


def decode_conversation(frame: bytes) -> Conversation:
    """Read an Ethernet frame, or its beginning. Raises MalformedMessage where no IP header is whole."""
    source, destination, protocol, at = _ip(frame)
    name = _NAMES.get(protocol, str(protocol))
    start = b"" if at is None else frame[at : at + 4]
    if protocol in _WITH_PORTS and len(start) == 4:
        ports = int.from_bytes(start[:2], "big"), int.from_bytes(start[2:], "big")
        flags = frame[at + 13 : at + 14] if at is not None and protocol == PROTO_TCP else b""
        return Conversation(source, destination, name, *ports, tcp_flags=int.from_bytes(flags, "big"))
    if protocol in (PROTO_ICMP, PROTO_ICMPV6) and len(start) == 4:
        return Conversation(source, destination, name, icmp_type=start[0], icmp_code=start[1])
    return Conversation(source, destination, name)


def decode_tcp_numbers(frame: bytes) -> tuple[int, int]:
    """Return the sequence and acknowledgment numbers of a TCP segment. Raises MalformedMessage."""
    _, _, protocol, at = _ip(frame)
    if protocol != PROTO_TCP or at is None or len(frame) < at + 12:
        raise MalformedMessage("tcp", at or ETHERNET_HEADER_BYTES, "no header")
    return int.from_bytes(frame[at + 4 : at + 8], "big"), int.from_bytes(frame[at + 8 : at + 12], "big")


def decode_any(frame: bytes) -> Conversation:
    """Read any frame. The destination of ARP and ND is the address that is asked for.

    A frame without a whole IP header has its MACs as ends, and its Ethernet type as protocol.
    """
    ethertype = int.from_bytes(frame[12:14], "big")
    if ethertype == ETH_ARP and len(frame) >= 42:
        sender, target = (str(ipaddress.IPv4Address(part)) for part in (frame[28:32], frame[38:42]))
        return Conversation(sender, target, "arp")
    try:
        found = decode_conversation(frame)
        if (found.protocol, found.icmp_type) == ("icmpv6", ND_NEIGHBOUR_SOLICITATION):
            return Conversation(found.source, decode_question(frame), "nd")
    except MalformedMessage:
        return Conversation(frame[6:12].hex(":"), frame[:6].hex(":"), f"{ethertype:#06x}")
    return found


def _ip(frame: bytes) -> tuple[str, str, int, int | None]:
    """Return source, destination, protocol, and the payload's offset; None if it is not in this fragment."""
    ethertype = int.from_bytes(frame[12:14], "big")
    if ethertype not in (ETH_IPV4, ETH_IPV6):
        raise MalformedMessage("ethertype", 12, f"{ethertype:#06x} is not IP")
    return _v4(frame) if ethertype == ETH_IPV4 else _v6(frame)


def _v4(frame: bytes) -> tuple[str, str, int, int | None]:
    header = frame[ETHERNET_HEADER_BYTES : ETHERNET_HEADER_BYTES + 20]
    length = (header[0] & 15) * 4 if header else 0
    if len(header) < 20 or header[0] >> 4 != 4 or length < 20:
        raise MalformedMessage("ipv4", ETHERNET_HEADER_BYTES, "no whole header")
    is_later = int.from_bytes(header[6:8], "big") & 0x1FFF
    source, destination = (str(ipaddress.IPv4Address(part)) for part in (header[12:16], header[16:20]))
    return source, destination, header[9], None if is_later else ETHERNET_HEADER_BYTES + length


def _v6(frame: bytes) -> tuple[str, str, int, int | None]:
    header = frame[ETHERNET_HEADER_BYTES : ETHERNET_HEADER_BYTES + 40]
    if len(header) < 40 or header[0] >> 4 != 6:
        raise MalformedMessage("ipv6", ETHERNET_HEADER_BYTES, "no whole header")
    source, destination = (str(ipaddress.IPv6Address(part)) for part in (header[8:24], header[24:40]))
    following, at = header[6], ETHERNET_HEADER_BYTES + 40
    for _ in range(MAX_EXTENSIONS):
        if following not in (PROTO_HOP_BY_HOP, PROTO_ROUTING, PROTO_FRAGMENT, PROTO_DESTINATION):
            return source, destination, following, at
        extension = frame[at : at + 8]
        if len(extension) < 8:
            return source, destination, following, None
        if following == PROTO_FRAGMENT:
            is_later = int.from_bytes(extension[2:4], "big") >> 3
            if is_later:
                return source, destination, extension[0], None
            following, at = extension[0], at + 8
        else:
            following, at = extension[0], at + (extension[1] + 1) * 8
    return source, destination, following, None
