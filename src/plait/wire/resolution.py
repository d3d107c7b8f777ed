"""Address resolution: the requests and replies of ARP and neighbour discovery.

Source: RFC 826; RFC 5227, section 3; RFC 4861, sections 4.3, 4.4, 7.1.2 and 7.2.
"""

import ipaddress

import msgspec

from plait.wire import internet
from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ARP_REPLY,
    ARP_REQUEST,
    ETH_ARP,
    ETH_IPV6,
    ETHERNET_HEADER_BYTES,
    ND_NEIGHBOUR_ADVERTISEMENT,
    ND_NEIGHBOUR_SOLICITATION,
    PROTO_ICMPV6,
)
from plait.wire.ip_packet import LINK_HOPS, ethernet_frame, icmpv6_packet, payload_checksum

_LEAST_FRAME_BYTES = 60
_ARP_BYTES = 28
_FOR_IPV4 = b"\x00\x01\x08\x00\x06\x04"
_ARP_ASKS = _FOR_IPV4 + ARP_REQUEST.to_bytes(2, "big")
_IPV6_BYTES = 40
_ICMP_AT = ETHERNET_HEADER_BYTES + _IPV6_BYTES
_DESTINATION_AT = ETHERNET_HEADER_BYTES + 24
_ICMPV6 = bytes((PROTO_ICMPV6,))
_SOLICITATION_BYTES = _ADVERTISEMENT_BYTES = 24
_SOURCE_LINK_LAYER, _TARGET_LINK_LAYER = 1, 2
_SOLICITED, _OVERRIDE = 0x40, 0x20
_SOLICITED_NODE = bytes.fromhex("ff0200000000000000000001ff")


class Sender(msgspec.Struct, frozen=True, gc=False):
    """The sender of a question: MAC and address, as text."""

    mac: str
    address: str


class ResolvedAddress(msgspec.Struct, frozen=True, gc=False):
    """An address and its MAC; None: it is there, with the MAC that is already known.

    `is_solicited`: it answers a question, so both directions work. `is_override`: it replaces a known MAC.
    """

    address: str
    mac: str | None
    is_solicited: bool
    is_override: bool


def encode_question(sender: Sender, address: str, *, to_mac: str | None = None) -> bytes:
    """Return the frame that asks all hosts who has `address`, or only the host with the MAC that is known."""
    mac, source = _mac(sender.mac), ipaddress.ip_address(sender.address).packed
    target = ipaddress.ip_address(address).packed
    if len(source) != len(target):
        raise ValueError(f"{sender.address} can't ask for {address}: they have different IP versions")
    if len(target) == 4:
        arp = _FOR_IPV4 + ARP_REQUEST.to_bytes(2, "big") + mac + source + bytes(6) + target
        return _frame(mac, b"\xff" * 6 if to_mac is None else _mac(to_mac), ETH_ARP, arp)
    # RFC 4861, 7.2.2: to all with the same last three bytes, or, as a probe (7.3.3), to the address itself.
    destination = target if to_mac is not None else _SOLICITED_NODE + target[13:]
    to = b"\x33\x33" + destination[12:] if to_mac is None else _mac(to_mac)
    body = bytes((ND_NEIGHBOUR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0)) + target
    if any(source):
        # RFC 4861, 4.3: not from the unspecified address.
        body += bytes((_SOURCE_LINK_LAYER, 1)) + mac
    return _frame(mac, to, ETH_IPV6, icmpv6_packet(source, destination, body, hops=LINK_HOPS))


def encode_probe(mac: str, address: str) -> bytes:
    """Return a question from no address, which changes no cache (RFC 5227, 2.1.1; RFC 4862, 5.4.2)."""
    return encode_question(Sender(mac, "::" if ":" in address else "0.0.0.0"), address)


def decode_sender(frame: bytes) -> Sender:
    """Return the address that any ARP packet or an advertisement claims, and its MAC. Raises
    MalformedMessage."""
    arp = frame[ETHERNET_HEADER_BYTES : ETHERNET_HEADER_BYTES + _ARP_BYTES]
    if int.from_bytes(frame[12:14], "big") == ETH_ARP and arp[:8] == _ARP_ASKS and len(arp) == _ARP_BYTES:
        return Sender(_unicast(arp[8:14], ETHERNET_HEADER_BYTES + 8), str(ipaddress.IPv4Address(arp[14:18])))
    answer = decode_answer(frame)
    return Sender(answer.mac or _unicast(frame[6:12], 6), answer.address)


def decode_question(frame: bytes) -> str:
    """The address that a frame asks for. Raises MalformedMessage for one that asks for none."""
    packet = frame[ETHERNET_HEADER_BYTES:]
    match int.from_bytes(frame[12:14], "big"):
        case internet.ETH_ARP if packet[:8] == _ARP_ASKS and len(packet) >= _ARP_BYTES:
            # RFC 5227, section 3: a host that asks for its own address announces it.
            if packet[14:18] != packet[24:28]:
                return str(ipaddress.IPv4Address(packet[24:28]))
        case internet.ETH_IPV6 if packet[6:7] == _ICMPV6 and len(packet) >= _IPV6_BYTES + _SOLICITATION_BYTES:
            message = packet[_IPV6_BYTES:]
            if message[0] == ND_NEIGHBOUR_SOLICITATION:
                return str(ipaddress.IPv6Address(message[8:24]))
    raise MalformedMessage("frame", 12, "it asks for no address")


def decode_answer(frame: bytes) -> ResolvedAddress:
    """Return the answer or the announcement in a frame. Raises MalformedMessage for others."""
    if len(frame) < ETHERNET_HEADER_BYTES:
        raise MalformedMessage("frame", len(frame), "too short for Ethernet")
    match int.from_bytes(frame[12:14], "big"):
        case internet.ETH_ARP:
            return _decode_arp(arp_packet(frame))
        case internet.ETH_IPV6:
            return _decode_advertisement(frame)
        case other:
            raise MalformedMessage("ethertype", 12, f"{other:04x} is neither ARP nor IPv6")


def arp_packet(frame: bytes) -> bytes:
    """Return the packet in a frame of ARP. Raises MalformedMessage."""
    arp = frame[ETHERNET_HEADER_BYTES : ETHERNET_HEADER_BYTES + _ARP_BYTES]
    if len(arp) < _ARP_BYTES or arp[:6] != _FOR_IPV4:
        raise MalformedMessage("arp", ETHERNET_HEADER_BYTES, "not whole, or not IPv4 on Ethernet")
    return arp


def _decode_arp(arp: bytes) -> ResolvedAddress:
    """Read a reply, or a host's request for its own address (RFC 5227, section 3: both announce)."""
    operation, mac, address, target = int.from_bytes(arp[6:8], "big"), arp[8:14], arp[14:18], arp[24:28]
    if operation != ARP_REPLY and (operation != ARP_REQUEST or address != target):
        raise MalformedMessage("arp operation", ETHERNET_HEADER_BYTES + 6, f"{operation} is no answer")
    found = ipaddress.IPv4Address(address)
    if found.is_multicast or found.is_loopback or not any(address) or address == b"\xff" * 4:
        raise MalformedMessage("arp sender", ETHERNET_HEADER_BYTES + 14, f"{found} is not a unicast address")
    return ResolvedAddress(str(found), _unicast(mac, ETHERNET_HEADER_BYTES + 8), address != target, True)


def advertisement(frame: bytes) -> bytes:
    """Return the neighbour advertisement in a frame of IPv6 (RFC 4861, 7.1.2). Raises MalformedMessage."""
    packet = frame[ETHERNET_HEADER_BYTES:]
    message = packet[_IPV6_BYTES : _IPV6_BYTES + int.from_bytes(packet[4:6], "big")]
    if len(message) < _ADVERTISEMENT_BYTES or packet[6] != PROTO_ICMPV6 or packet[7] != LINK_HOPS:
        raise MalformedMessage("ipv6", ETHERNET_HEADER_BYTES, "no whole advertisement of this link")
    if message[:2] != bytes((ND_NEIGHBOUR_ADVERTISEMENT, 0)):
        raise MalformedMessage("icmpv6", _ICMP_AT, f"type {message[0]}, code {message[1]}")
    if payload_checksum(packet[8:40], PROTO_ICMPV6, message):
        raise MalformedMessage("icmpv6 checksum", _ICMP_AT + 2, "it is wrong")
    return message


def _decode_advertisement(frame: bytes) -> ResolvedAddress:
    message = advertisement(frame)
    is_solicited, target = bool(message[4] & _SOLICITED), ipaddress.IPv6Address(message[8:24])
    # RFC 4861, 7.1.2: the target MUST NOT be multicast, nor an answer to many be solicited.
    if target.is_multicast or target.is_unspecified or (is_solicited and frame[_DESTINATION_AT] == 0xFF):
        raise MalformedMessage("icmpv6 target", _ICMP_AT + 8, f"{target}, solicited: {is_solicited}")
    mac = _target_mac(message[_ADVERTISEMENT_BYTES:])
    return ResolvedAddress(str(target), mac, is_solicited, bool(message[4] & _OVERRIDE))


def _target_mac(options: bytes) -> str | None:
    """Return the MAC in the target's option; the answer to a unicast question may leave it out."""
    found, at = None, 0
    while at < len(options):
        size = options[at + 1] * 8 if at + 1 < len(options) else 0
        if size == 0 or at + size > len(options):
            raise MalformedMessage("nd option", _ICMP_AT + _ADVERTISEMENT_BYTES + at, f"{size} bytes long")
        if options[at] == _TARGET_LINK_LAYER and size == 8:
            found = _unicast(options[at + 2 : at + 8], _ICMP_AT + _ADVERTISEMENT_BYTES + at + 2)
        at += size
    return found


def _unicast(mac: bytes, at: int) -> str:
    if mac[0] & 1 or not any(mac):
        raise MalformedMessage("mac", at, f"{mac.hex(':')} is not a unicast MAC")
    return mac.hex(":")


def _frame(source: bytes, destination: bytes, ethertype: int, payload: bytes) -> bytes:
    return ethernet_frame(source, destination, ethertype, payload).ljust(_LEAST_FRAME_BYTES, b"\0")


def _mac(text: str) -> bytes:
    return bytes.fromhex(text.replace(":", ""))
