"""IGMP and MLD: general queries, and the reports of the multicast groups that hosts want.

    IGMPv1, v2   RFC 1112, appendix I; RFC 2236: one group a message
    IGMPv3       RFC 3376, section 4.1: queries; 4.2: group records
    MLDv1        RFC 2710: one group a message
    MLDv2        RFC 3810, section 5.1: queries; 5.2: address records

Sources are ignored: a host that wants a group from some senders gets it from all, and filters itself.
"""

from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address

import msgspec

from plait.wire import internet
from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ETH_IPV4,
    ETH_IPV6,
    ETHERNET_HEADER_BYTES,
    PROTO_HOP_BY_HOP,
    PROTO_ICMPV6,
    PROTO_IGMP,
)
from plait.wire.ip_packet import (
    INTERNETWORK_CONTROL,
    ethernet_frame,
    ipv4_packet,
    ipv6_packet,
    with_checksum,
    with_icmpv6_checksum,
)
from plait.wire.router_advertisement import ALL_NODES, ALL_NODES_MAC

_JOINED_BY_ALL = frozenset(
    (
        *("224.0.0.1", "224.0.0.2", "ff02::1", "ff02::2"),  # all nodes, all routers
        *("224.0.0.22", "ff02::16"),  # reports like these
        *("224.0.0.251", "ff02::fb"),  # mDNS
        *("224.0.0.252", "ff02::1:3"),  # LLMNR
    )
)
"""Groups that nearly every system joins by itself: delivered, their packets would be broadcasts. The other
groups of the link (224.0.0.0/24, ff02::/16) are those of routing protocols and of VRRP."""
_SOLICITED_NODES = IPv6Network("ff02::1:ff00:0/104")
"""Groups of neighbour discovery, which is answered on the sender's host."""

MAX_RECORDS = 64
"""The most records read in one message; the rest is ignored."""

_IS_INCLUDE, _IS_EXCLUDE, _TO_INCLUDE, _TO_EXCLUDE, _ALLOW_NEW, _BLOCK_OLD = range(1, 7)
_ALL_SYSTEMS, _ALL_SYSTEMS_MAC = bytes((224, 0, 0, 1)), bytes.fromhex("01005e000001")
_ROUTER_ALERT_V4 = bytes((0x94, 4, 0, 0))
_ROUTER_ALERT_V6 = bytes((PROTO_ICMPV6, 0, 5, 2, 0, 0, 1, 0))
"""A whole hop-by-hop header: the next one, its length, the option, padding."""
_IGMP_QUERY, _MLD_QUERY = 0x11, 130
_ANSWERED_WITHIN_TENTHS, _ANSWERED_WITHIN_MS = 10, 1000
ROBUSTNESS, INTERVAL_S = 2, 125
"""The defaults of RFC 3376, section 8. A query encodes an interval below 128 s directly."""


class GroupReport(msgspec.Struct, frozen=True):
    """A group, as canonical text, that the sender joins (`is_wanted`) or leaves."""

    group: str
    is_wanted: bool


def decode_reports(frame: bytes) -> tuple[GroupReport, ...]:
    """Return the reports of served groups in an IGMP or MLD message in an Ethernet frame, in its order.

    Queries and unknown types contain none. Raises MalformedMessage.
    """
    return tuple(report for report in _reports(frame) if _is_served(report.group))


def nodes_left(frame: bytes) -> frozenset[int]:
    """Return the last 24 bits of IPv6 addresses that the sender gave up.

    It leaves the solicited-node group of an address once no other address of its has these bits (RFC 4291,
    2.7.1; RFC 4861, 7.2.1). Raises MalformedMessage.
    """
    left = (
        IPv6Address(report.group)
        for report in _reports(frame)
        if not report.is_wanted and ":" in report.group
    )
    return frozenset(int(group) & 0xFFFFFF for group in left if group in _SOLICITED_NODES)


def _reports(frame: bytes) -> list[GroupReport]:
    packet = frame[ETHERNET_HEADER_BYTES:]
    match int.from_bytes(frame[12:14], "big"):
        case internet.ETH_IPV4:
            return _igmp(_payload_v4(packet))
        case internet.ETH_IPV6:
            return _mld(_payload_v6(packet))
        case other:
            raise MalformedMessage("ethertype", 12, f"{other:04x} is not IP")


def _payload_v4(packet: bytes) -> bytes:
    header_bytes = (packet[0] & 15) * 4 if packet else 0
    if header_bytes < 20 or len(packet) < header_bytes or packet[9] != internet.PROTO_IGMP:
        raise MalformedMessage("ipv4", ETHERNET_HEADER_BYTES, "no IGMP in it")
    total_bytes = int.from_bytes(packet[2:4], "big")
    return packet[header_bytes : max(total_bytes, header_bytes)]


def _payload_v6(packet: bytes) -> bytes:
    """Return the MLD message behind the hop-by-hop header with the router alert (RFC 2710, section 3)."""
    if len(packet) < 40:
        raise MalformedMessage("ipv6", ETHERNET_HEADER_BYTES, "no whole header")
    following, offset = packet[6], 40
    if following == internet.PROTO_HOP_BY_HOP and len(packet) >= 42:
        following, offset = packet[40], 40 + 8 * (packet[41] + 1)
    if following != internet.PROTO_ICMPV6 or len(packet) < offset:
        raise MalformedMessage("ipv6", ETHERNET_HEADER_BYTES, "no MLD in it")
    end = 40 + int.from_bytes(packet[4:6], "big")
    return packet[offset : max(end, offset)]


def _igmp(message: bytes) -> list[GroupReport]:
    if len(message) < 8:
        raise MalformedMessage("igmp", 0, f"{len(message)} bytes, at least 8 are needed")
    match message[0]:
        case 0x12 | 0x16:  # version 1 and 2 report
            return [GroupReport(_text(message[4:8]), is_wanted=True)]
        case 0x17:  # version 2 leave
            return [GroupReport(_text(message[4:8]), is_wanted=False)]
        case 0x22:  # version 3 report
            return _records(message, address_bytes=4)
    return []


def _mld(message: bytes) -> list[GroupReport]:
    if len(message) < 8:
        raise MalformedMessage("mld", 0, f"{len(message)} bytes, at least 8 are needed")
    match message[0]:
        case internet.MLD_REPORT | internet.MLD_DONE as kind:
            if len(message) < 24:
                raise MalformedMessage("mld", 0, f"{len(message)} bytes, 24 are needed")
            return [GroupReport(_text(message[8:24]), is_wanted=kind == internet.MLD_REPORT)]
        case internet.MLD_V2_REPORT:
            return _records(message, address_bytes=16)
    return []


def _records(message: bytes, *, address_bytes: int) -> list[GroupReport]:
    """A record in bytes: type 1, words of other data 1, number of sources 2, group, sources, that data."""
    found: list[GroupReport] = []
    offset = 8
    for _ in range(min(int.from_bytes(message[6:8], "big"), MAX_RECORDS)):
        sources_at = offset + 4 + address_bytes
        if len(message) < sources_at:
            raise MalformedMessage("group record", offset, "it ends in the middle")
        kind, auxiliary_words = message[offset], message[offset + 1]
        n_sources = int.from_bytes(message[offset + 2 : offset + 4], "big")
        end = sources_at + n_sources * address_bytes + auxiliary_words * 4
        if len(message) < end:
            raise MalformedMessage("group record", sources_at, f"{n_sources} sources are not all there")
        group = _text(message[offset + 4 : sources_at])
        if kind in (_IS_EXCLUDE, _TO_EXCLUDE, _ALLOW_NEW):
            found.append(GroupReport(group, is_wanted=True))
        elif kind in (_IS_INCLUDE, _TO_INCLUDE):
            found.append(GroupReport(group, is_wanted=n_sources > 0))
        elif kind != _BLOCK_OLD:
            raise MalformedMessage("group record", offset, f"type {kind} does not exist")
        offset = end
    return found


def _text(address: bytes) -> str:
    return str(IPv4Address(address) if len(address) == 4 else IPv6Address(address))


def _is_served(group: str) -> bool:
    """Return whether packets to the group are delivered to the endpoints that join it."""
    address = ip_address(group)
    if not address.is_multicast or group in _JOINED_BY_ALL:
        return False
    if isinstance(address, IPv4Address):
        return True
    is_for_others = address.packed[1] & 0x0F > 1
    return is_for_others and address not in _SOLICITED_NODES


def igmp_query(mac: bytes, source: bytes = bytes(4), interval_s: int = INTERVAL_S) -> bytes:
    """Return the frame that asks an endpoint for its IPv4 groups.

    With the `source` 0.0.0.0, no bridge behind the endpoint treats the sender as a permanent querier.
    """
    body = bytes((_IGMP_QUERY, _ANSWERED_WITHIN_TENTHS, 0, 0)) + bytes(4) + _about_all_groups(interval_s)
    packet = ipv4_packet(
        source,
        _ALL_SYSTEMS,
        PROTO_IGMP,
        with_checksum(body),
        hops=1,
        precedence=INTERNETWORK_CONTROL,
        flags=0,
        options=_ROUTER_ALERT_V4,
    )
    return ethernet_frame(mac, _ALL_SYSTEMS_MAC, ETH_IPV4, packet).ljust(60, b"\0")


def mld_query(mac: bytes, source: bytes, interval_s: int = INTERVAL_S) -> bytes:
    """Return the frame that asks an endpoint for its IPv6 groups; `source` has to be link-local."""
    body = bytes((_MLD_QUERY, 0, 0, 0)) + _ANSWERED_WITHIN_MS.to_bytes(2, "big") + bytes(2 + 16)
    body += _about_all_groups(interval_s)
    payload = _ROUTER_ALERT_V6 + with_icmpv6_checksum(source + ALL_NODES, body)
    packet = ipv6_packet(source, ALL_NODES, PROTO_HOP_BY_HOP, payload, hops=1)
    return ethernet_frame(mac, ALL_NODES_MAC, ETH_IPV6, packet)


def _about_all_groups(interval_s: int) -> bytes:
    """The end of a query: robustness, interval, and no sources."""
    return bytes((ROBUSTNESS, interval_s, 0, 0))
