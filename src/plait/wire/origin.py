"""The origin of a frame: its source MAC, and the source address that it claims.

Source: RFC 826; RFC 791, section 3.1; RFC 8200, section 3.
"""

from ipaddress import ip_address

import msgspec

from plait.wire import internet
from plait.wire.errors import MalformedMessage
from plait.wire.internet import ETHERNET_HEADER_BYTES


class Origin(msgspec.Struct, frozen=True, gc=False):
    """Canonical texts. `address` None: the frame is neither IP nor ARP."""

    mac: str
    address: str | None


_ADDRESS_AT = {internet.ETH_ARP: (14, 4), internet.ETH_IPV4: (12, 4), internet.ETH_IPV6: (8, 16)}
"""By ethertype: where the sender's address begins after the Ethernet header, and its size in bytes."""


def origin_of(frame: bytes) -> Origin:
    """The origin of an Ethernet frame, of which the beginning is enough. Raises MalformedMessage."""
    if len(frame) < ETHERNET_HEADER_BYTES:
        raise MalformedMessage("frame", len(frame), "too short for Ethernet")
    mac = frame[6:12].hex(":")
    place = _ADDRESS_AT.get(int.from_bytes(frame[12:14], "big"))
    if place is None:
        return Origin(mac, None)
    at, size = place
    address = frame[ETHERNET_HEADER_BYTES + at : ETHERNET_HEADER_BYTES + at + size]
    if len(address) < size:
        raise MalformedMessage("frame", len(frame), "it ends before the sender's address")
    return Origin(mac, str(ip_address(address)))
