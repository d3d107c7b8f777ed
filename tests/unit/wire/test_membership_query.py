"""Queries for multicast groups: what every receiver checks."""

from plait.protocols.identity import link_local
from plait.wire.internet import PROTO_ICMPV6, checksum
from plait.wire.membership import decode_reports, igmp_query, mld_query

MAC = bytes.fromhex("020000000001")


def test_a_query_for_ipv4_groups_is_valid() -> None:
    frame = igmp_query(MAC)
    header, message = frame[14:38], frame[38:50]
    assert (checksum(header), checksum(message)) == (0, 0)
    assert int.from_bytes(header[2:4], "big") == len(header + message)
    assert decode_reports(frame) == ()


def test_a_query_for_ipv6_groups_is_valid() -> None:
    frame = mld_query(MAC, link_local(MAC))
    message = frame[62:]
    assert int.from_bytes(frame[18:20], "big") == len(frame[54:])
    assert checksum(frame[22:54] + bytes((0, 0, 0, len(message), 0, 0, 0, PROTO_ICMPV6)) + message) == 0
    assert decode_reports(frame) == ()
