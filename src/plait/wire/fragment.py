"""IP fragments: the datagram that one belongs to, the port in the first one, and fragmentation.

Source: RFC 791, section 3.2; RFC 8200, section 4.5.
"""

from struct import Struct

import msgspec

from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ETH_IPV4,
    ETH_IPV6,
    ETHERNET_HEADER_BYTES,
    PROTO_FRAGMENT,
    PROTO_HOP_BY_HOP,
    checksum,
)

_IPV4 = Struct("!B3xHHxB2x8s")
"""Version and length of the header, identification, flags and offset, protocol, both addresses."""
_IPV6 = Struct("!6xBx32s")
"""Next header, both addresses."""
_FRAGMENT_HEADER = Struct("!BxHI")
"""Next header, offset and flag, identification."""
_OFFSET_V4, _OFFSET_V6 = 0x1FFF, 0xFFF8
_MORE_V4, _MORE_V6 = 0x2000, 0x0001
_PORTS = Struct("!HH")
_PLAIN_V4 = 0x45
_ROUTING_V6 = 43
_UNFRAGMENTABLE_V6 = (PROTO_HOP_BY_HOP, _ROUTING_V6, PROTO_FRAGMENT)


class Fragment(msgspec.Struct, frozen=True, gc=False):
    """`datagram` names its datagram: both addresses, protocol and identification.

    `port`: the destination port of a first fragment, as TCP and UDP write it; None for a later fragment.
    """

    datagram: tuple[bytes, int, int]
    port: int | None
    is_last: bool

    @property
    def protocol(self) -> int:
        return self.datagram[1]


def decode_fragment(frame: bytes) -> Fragment:
    """Read a fragment of IPv4, or of IPv6 without other extension headers. Raises MalformedMessage."""
    at = ETHERNET_HEADER_BYTES
    eth_type = int.from_bytes(frame[12:14], "big")
    if eth_type == ETH_IPV4 and len(frame) >= at + _IPV4.size:
        first, id, bits, protocol, addresses = _IPV4.unpack_from(frame, at)
        offset, has_more = bits & _OFFSET_V4, bits & _MORE_V4
        at += (first & 15) * 4
    elif eth_type == ETH_IPV6 and len(frame) >= at + _IPV6.size + _FRAGMENT_HEADER.size:
        following, addresses = _IPV6.unpack_from(frame, at)
        if following != PROTO_FRAGMENT:
            raise MalformedMessage("ipv6 next header", at + 6, f"{following} is no fragment")
        at += _IPV6.size
        protocol, bits, id = _FRAGMENT_HEADER.unpack_from(frame, at)
        offset, has_more = bits & _OFFSET_V6, bits & _MORE_V6
        at += _FRAGMENT_HEADER.size
    else:
        raise MalformedMessage("ethertype", 12, f"{eth_type:04x} with {len(frame)} bytes is no fragment")
    datagram = addresses, protocol, id
    if offset:
        return Fragment(datagram, None, not has_more)
    if not has_more:
        raise MalformedMessage("fragment", at, "it is a whole datagram")
    if len(frame) < at + _PORTS.size:
        raise MalformedMessage("ports", at, f"the frame ends after {len(frame)} bytes")
    return Fragment(datagram, _PORTS.unpack_from(frame, at)[1], is_last=False)


def may_fragment(frame: bytes) -> bool:
    """Whether a frame has a whole packet that allows fragments, with a header that `in_fragments` takes."""
    eth_type, packet = int.from_bytes(frame[12:14], "big"), frame[ETHERNET_HEADER_BYTES:]
    if eth_type == ETH_IPV4 and len(packet) >= _IPV4.size:
        first, _, bits, *_ = _IPV4.unpack_from(packet)
        return bool(first == _PLAIN_V4 and not bits)
    return eth_type == ETH_IPV6 and len(packet) >= _IPV6.size and packet[6] not in _UNFRAGMENTABLE_V6


def in_fragments(frame: bytes, mtu_bytes: int, id: int) -> tuple[bytes, ...]:
    """Return the frame, or the fragments in which its packet fits; `id` (16 bits) names the datagram.

    The frame has an IPv4 header without options, or an IPv6 header without extensions.
    """
    if len(frame) - ETHERNET_HEADER_BYTES <= mtu_bytes:
        return (frame,)
    is_v4 = frame[12:14] == ETH_IPV4.to_bytes(2, "big")
    at = ETHERNET_HEADER_BYTES + (20 if is_v4 else _IPV6.size)
    head, data = frame[ETHERNET_HEADER_BYTES:at], frame[at:]
    room = mtu_bytes - len(head) - (0 if is_v4 else _FRAGMENT_HEADER.size)
    room -= room % 8
    made = []
    for offset in range(0, len(data), room):
        part, has_more = data[offset : offset + room], offset + room < len(data)
        if is_v4:
            bits = (_MORE_V4 if has_more else 0) | offset // 8
            length = (len(head) + len(part)).to_bytes(2, "big")
            own = head[:2] + length + id.to_bytes(2, "big") + bits.to_bytes(2, "big") + head[8:10]
            own += checksum(own + head[12:]).to_bytes(2, "big") + head[12:]
        else:
            length = (_FRAGMENT_HEADER.size + len(part)).to_bytes(2, "big")
            own = head[:4] + length + bytes((PROTO_FRAGMENT, head[7])) + head[8:]
            own += _FRAGMENT_HEADER.pack(head[6], offset | (_MORE_V6 if has_more else 0), id)
        made.append(frame[:ETHERNET_HEADER_BYTES] + own + part)
    return tuple(made)
