"""UDP datagrams in Ethernet frames, IPv4 and IPv6, encoded and decoded; the first segment of TCP, and a ping.

Source: RFC 791, section 3.1; RFC 8200, section 3; RFC 768; RFC 9293, section 3.1.
"""

from struct import Struct

import msgspec

from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ECHO_REQUEST,
    ECHO_REQUEST_V6,
    ETH_IPV4,
    ETH_IPV6,
    ETHERNET_HEADER_BYTES,
    PROTO_ICMP,
    PROTO_ICMPV6,
    PROTO_TCP,
    PROTO_UDP,
    TCP_SYN,
    checksum,
)
from plait.wire.ip_packet import (
    IPV4_HEADER,
    IPV6_HEADER,
    ethernet_frame,
    ipv4_packet,
    ipv6_packet,
    payload_checksum,
)

_UDP = Struct("!HHHH")
_ECHO = Struct("!BxHHH")
_TCP = Struct("!HHIIBBHHH")
_MORE_OR_OFFSET = 0x3FFF


class Datagram(msgspec.Struct, frozen=True, gc=False):
    """A datagram with the link's addresses around it; addresses are packed (6, and 4 or 16 bytes)."""

    source_mac: bytes
    destination_mac: bytes
    source: bytes
    destination: bytes
    source_port: int
    destination_port: int
    payload: bytes

    @property
    def addresses(self) -> bytes:
        return self.source + self.destination


def decode_datagram(frame: bytes) -> Datagram:
    """Return the UDP datagram of an Ethernet frame; a frame's padding is left out.

    Fragments and IPv6 extension headers are refused. Checksums are not verified: on a virtual link the
    sender's kernel may have left them to a network card that is not there. Raises MalformedMessage.
    """
    match frame[12:14]:
        case b"\x08\x00":
            at, end, source, destination = _v4(frame)
        case b"\x86\xdd":
            at, end, source, destination = _v6(frame)
        case other:
            raise MalformedMessage("ethertype", 12, f"{other.hex()} is not IP")
    if end > len(frame) or at + _UDP.size > end:
        raise MalformedMessage("packet", at, f"{len(frame)} bytes, which is not all of it")
    source_port, destination_port, length, _ = _UDP.unpack_from(frame, at)
    if not _UDP.size <= length <= end - at:
        raise MalformedMessage("udp length", at + 4, f"{length} of {end - at} bytes")
    payload = frame[at + _UDP.size : at + length]
    return Datagram(frame[6:12], frame[:6], source, destination, source_port, destination_port, payload)


def _v4(frame: bytes) -> tuple[int, int, bytes, bytes]:
    """Return where the packet's payload begins and ends, source and destination."""
    if len(frame) < ETHERNET_HEADER_BYTES + IPV4_HEADER.size:
        raise MalformedMessage("ipv4", len(frame), "no whole header")
    first, _, total, _, fragment, _, protocol, _, source, destination = IPV4_HEADER.unpack_from(
        frame, ETHERNET_HEADER_BYTES
    )
    header_bytes = (first & 15) * 4
    if first >> 4 != 4 or header_bytes < IPV4_HEADER.size:
        raise MalformedMessage("ipv4", ETHERNET_HEADER_BYTES, f"version and header length {first:02x}")
    if protocol != PROTO_UDP or fragment & _MORE_OR_OFFSET:
        raise MalformedMessage("ipv4", ETHERNET_HEADER_BYTES, "not UDP, or a fragment")
    return ETHERNET_HEADER_BYTES + header_bytes, ETHERNET_HEADER_BYTES + total, source, destination


def _v6(frame: bytes) -> tuple[int, int, bytes, bytes]:
    at = ETHERNET_HEADER_BYTES + IPV6_HEADER.size
    if len(frame) < at:
        raise MalformedMessage("ipv6", len(frame), "no whole header")
    first, length, following, _, source, destination = IPV6_HEADER.unpack_from(frame, ETHERNET_HEADER_BYTES)
    if first >> 28 != 6:
        raise MalformedMessage("ipv6", ETHERNET_HEADER_BYTES, f"version {first >> 28}")
    if following != PROTO_UDP:
        raise MalformedMessage("ipv6 next header", 20, f"{following} is not UDP")
    return at, at + length, source, destination


def encode_datagram(datagram: Datagram) -> bytes:
    """Return the frame, in the IP version of its addresses. IPv4 packets get "don't fragment"."""
    length = _UDP.size + len(datagram.payload)
    ports = datagram.source_port, datagram.destination_port
    total = payload_checksum(datagram.addresses, PROTO_UDP, _UDP.pack(*ports, length, 0) + datagram.payload)
    # A checksum of 0 would mean none (RFC 768).
    return _frame(datagram, PROTO_UDP, _UDP.pack(*ports, length, total or 0xFFFF) + datagram.payload)


def encode_opening(datagram: Datagram, *, sequence: int = 0) -> bytes:
    """The frame of a SYN with the addresses and ports of a datagram; there is no payload and no option."""
    fields = (
        datagram.source_port,
        datagram.destination_port,
        sequence,
        0,
        _TCP.size // 4 << 4,
        TCP_SYN,
        0xFFFF,
    )
    total = payload_checksum(datagram.addresses, PROTO_TCP, _TCP.pack(*fields, 0, 0))
    return _frame(datagram, PROTO_TCP, _TCP.pack(*fields, total, 0))


def encode_ping(datagram: Datagram) -> bytes:
    """The frame of an echo request whose identifier is the datagram's source port (RFC 792, RFC 4443)."""
    is_v6 = len(datagram.source) == 16
    kind, protocol = (ECHO_REQUEST_V6, PROTO_ICMPV6) if is_v6 else (ECHO_REQUEST, PROTO_ICMP)
    message = _ECHO.pack(kind, 0, datagram.source_port, 1) + datagram.payload
    total = payload_checksum(datagram.addresses, protocol, message) if is_v6 else checksum(message)
    return _frame(datagram, protocol, _ECHO.pack(kind, total, datagram.source_port, 1) + datagram.payload)


def _frame(ends: Datagram, protocol: int, payload: bytes) -> bytes:
    ethertype, packet_of = (ETH_IPV6, ipv6_packet) if len(ends.source) == 16 else (ETH_IPV4, ipv4_packet)
    packet = packet_of(ends.source, ends.destination, protocol, payload)
    return ethernet_frame(ends.source_mac, ends.destination_mac, ethertype, packet)
