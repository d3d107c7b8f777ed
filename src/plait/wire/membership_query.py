"""General queries: which multicast groups does an endpoint want? It answers with reports (`membership.py`).

Source: RFC 3376, sections 4 and 4.1; RFC 3810, sections 5 and 5.1.
"""

from struct import Struct

from plait.wire.internet import ETH_IPV4, ETH_IPV6, PROTO_HOP_BY_HOP, PROTO_ICMPV6, PROTO_IGMP, checksum
from plait.wire.router_advertisement import ALL_NODES, ALL_NODES_MAC

_IPV4 = Struct("!BBHHHBBH4s4s4s")
_IPV6 = Struct("!IHBB16s16s")
_ALL_SYSTEMS, _ALL_SYSTEMS_MAC = bytes((224, 0, 0, 1)), bytes.fromhex("01005e000001")
_INTERNETWORK_CONTROL = 0xC0
_ROUTER_ALERT_V4 = bytes((0x94, 4, 0, 0))
_ROUTER_ALERT_V6 = bytes((PROTO_ICMPV6, 0, 5, 2, 0, 0, 1, 0))
"""A whole hop-by-hop header: the next one, its length, the option, padding."""
_IGMP_QUERY, _MLD_QUERY = 0x11, 130
_ANSWERED_WITHIN_TENTHS, _ANSWERED_WITHIN_MS = 10, 1000
ROBUSTNESS, INTERVAL_S = 2, 125
"""The defaults of RFC 3376, section 8. A query encodes an interval below 128 s directly."""


def igmp_query(mac: bytes, source: bytes = bytes(4), interval_s: int = INTERVAL_S) -> bytes:
    """Return the frame that asks an endpoint for its IPv4 groups.

    With the `source` 0.0.0.0, no bridge behind the endpoint treats the sender as a permanent querier.
    """
    body = bytes((_IGMP_QUERY, _ANSWERED_WITHIN_TENTHS, 0, 0)) + bytes(4) + _about_all_groups(interval_s)
    message = body[:2] + checksum(body).to_bytes(2, "big") + body[4:]

    def header(total: int) -> bytes:
        ends = source, _ALL_SYSTEMS, _ROUTER_ALERT_V4
        return _IPV4.pack(
            0x46, _INTERNETWORK_CONTROL, _IPV4.size + len(message), 0, 0, 1, PROTO_IGMP, total, *ends
        )

    packet = header(checksum(header(0))) + message
    return (_ALL_SYSTEMS_MAC + mac + ETH_IPV4.to_bytes(2, "big") + packet).ljust(60, b"\0")


def mld_query(mac: bytes, source: bytes, interval_s: int = INTERVAL_S) -> bytes:
    """Return the frame that asks an endpoint for its IPv6 groups; `source` has to be link-local."""
    body = bytes((_MLD_QUERY, 0, 0, 0)) + _ANSWERED_WITHIN_MS.to_bytes(2, "big") + bytes(2 + 16)
    body += _about_all_groups(interval_s)
    # RFC 8200, section 8.1: the pseudo-header.
    above = source + ALL_NODES + len(body).to_bytes(4, "big") + PROTO_ICMPV6.to_bytes(4, "big")
    message = body[:2] + checksum(above + body).to_bytes(2, "big") + body[4:]
    length = len(_ROUTER_ALERT_V6) + len(message)
    header = _IPV6.pack(6 << 28, length, PROTO_HOP_BY_HOP, 1, source, ALL_NODES)
    return ALL_NODES_MAC + mac + ETH_IPV6.to_bytes(2, "big") + header + _ROUTER_ALERT_V6 + message


def _about_all_groups(interval_s: int) -> bytes:
    """The end of a query: robustness, interval, and no sources."""
    return bytes((ROBUSTNESS, interval_s, 0, 0))
