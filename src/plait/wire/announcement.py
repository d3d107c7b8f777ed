"""The source addresses of a frame, and the announcements by which an endpoint claims an address.

An announcement is a gratuitous ARP or an unsolicited neighbour advertisement. Answers to probes go to all as
well, because a probe comes from no address.

Source: RFC 5227, sections 2.3 and 3; RFC 4861, sections 4.4 and 7.2.6; RFC 826;
RFC 791, section 3.1; RFC 8200, section 3.
"""

import ipaddress
from ipaddress import ip_address

import msgspec

from plait.wire import internet
from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ARP_REPLY,
    ETHERNET_HEADER_BYTES,
    ND_NEIGHBOUR_ADVERTISEMENT,
    PROTO_ICMPV6,
)
from plait.wire.ip_packet import LINK_HOPS, ethernet_frame, icmpv6_packet
from plait.wire.resolution import Sender, advertisement, arp_packet, encode_question
from plait.wire.router_advertisement import ALL_NODES, ALL_NODES_MAC

_REPLY = ARP_REPLY.to_bytes(2, "big")
_ICMP_AT = ETHERNET_HEADER_BYTES + 40
_ADVERTISEMENT_BYTES = 24
_SOLICITED, _OVERRIDE = 0x40, 0x20


class Announcement(msgspec.Struct, frozen=True, gc=False):
    """The sender's MAC and the address, both as text."""

    mac: str
    address: str


def decode_announcement(frame: bytes) -> Announcement:
    """Return the announcement in an Ethernet frame. Raises MalformedMessage, also if the frame has none."""
    match frame[12:14]:
        case b"\x08\x06":
            address = _arp(frame)
        case b"\x86\xdd":
            address = _advertisement(frame)
        case other:
            raise MalformedMessage("ethertype", 12, f"{other.hex()} announces nothing")
    return Announcement(frame[6:12].hex(":"), str(ipaddress.ip_address(address)))


def encode_announcement(announcement: Announcement) -> bytes:
    """Return the Ethernet frame from which all receivers learn the address's current MAC."""
    mac = bytes.fromhex(announcement.mac.replace(":", ""))
    address = ipaddress.ip_address(announcement.address).packed
    if len(address) == 4:
        return encode_question(Sender(announcement.mac, announcement.address), announcement.address)
    body = bytes((ND_NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, _OVERRIDE, 0, 0, 0)) + address + b"\x02\x01" + mac
    return ethernet_frame(
        mac, ALL_NODES_MAC, internet.ETH_IPV6, icmpv6_packet(address, ALL_NODES, body, hops=LINK_HOPS)
    )


def _arp(frame: bytes) -> bytes:
    """Return the ARP request or reply with the same address as sender and target, or the reply to a probe."""
    arp = arp_packet(frame)
    sender, address, target = arp[8:14], arp[14:18], arp[24:28]
    is_for_all = address == target or (arp[6:8] == _REPLY and not any(target))
    if sender != frame[6:12] or not is_for_all or not any(address):
        raise MalformedMessage("arp", ETHERNET_HEADER_BYTES, "it does not announce its sender's address")
    return address


def _advertisement(frame: bytes) -> bytes:
    """Return the target of an advertisement that is for all nodes, and so not solicited."""
    message = advertisement(frame)
    if message[4] & _SOLICITED:
        raise MalformedMessage("icmpv6", _ICMP_AT, "it is solicited")
    return message[8:24]


def advertised_address(frame: bytes) -> str | None:
    """Return the target of a neighbour advertisement, solicited or not; None for all other frames."""
    kind = frame[12:14] + frame[20:21] + frame[_ICMP_AT : _ICMP_AT + 1]
    target = frame[_ICMP_AT + 8 : _ICMP_AT + _ADVERTISEMENT_BYTES]
    is_advertisement = kind == b"\x86\xdd" + bytes((PROTO_ICMPV6, ND_NEIGHBOUR_ADVERTISEMENT))
    return str(ip_address(target)) if is_advertisement and len(target) == 16 else None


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
