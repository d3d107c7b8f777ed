"""Deletes and counts connections of the kernel's connection tracker by ctnetlink.

Open vSwitch deletes connections of its kernel datapath when OpenFlow asks for it, but only TCP, UDP and ICMP:
at the first match of another protocol (SCTP, GRE, ESP) it stops, and all later matches stay. See
nl_ct_put_tuple_proto() in its lib/netlink-conntrack.c. The kernel itself deletes any connection.
Source: include/uapi/linux/netfilter/nfnetlink_conntrack.h.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address
from typing import NamedTuple, NewType

from plait.net.ip.netlink_messages import DUMP, ask, attribute, attributes
from plait.wire.openflow.mods import FlushConnections, OneWay

_NETLINK_NETFILTER = 12
_GET, _DELETE = 1 << 8 | 1, 1 << 8 | 2  # NFNL_SUBSYS_CTNETLINK, IPCTNL_MSG_CT_*
_ACKNOWLEDGE = 0x4
_GENERIC_BYTES = 4  # nfgenmsg: family, version, resource
_ORIGINAL, _REPLY, _PROTOINFO, _ID, _ZONE = 1, 2, 4, 12, 18  # CTA_*
_STATUS, _STATUS_MASK = 3, 26
_SNAT, _DNAT = 1 << 4, 1 << 5  # IPS_SRC_NAT, IPS_DST_NAT
_CLOSED = {(1, 1, bytes([state])) for state in (7, 8)}  # CTA_PROTOINFO_TCP, its _STATE: TIME_WAIT, CLOSE
_IP, _PROTOCOL = 1, 2  # CTA_TUPLE_*
_SOURCE, _DESTINATION = {4: 1, 16: 3}, {4: 2, 16: 4}  # CTA_IP_*, by the address's length in bytes
_NUMBER, _SOURCE_PORT, _DESTINATION_PORT = 1, 2, 3  # CTA_PROTO_*
_KIND = 0x3FFF
"""The bits of an attribute's type that name it; the others are flags."""

Name = NewType("Name", bytes)
"""Names one connection by its id, and so no later one with the same addresses and ports."""
Field = tuple[int, int, bytes]
"""One field of one direction: the part of the tuple that has it, its type there, its value."""


class _Wanted(NamedTuple):
    """The fields of a connection to delete: `zone` is as the kernel encodes it, None for all zones."""

    zone: bytes | None
    original: set[Field]
    reply: set[Field]


class Connection(NamedTuple):
    """A connection of the host itself: its first packet, and the addresses that its answers have."""

    protocol: int
    source: str
    destination: str
    destination_port: int
    reply_source: str
    reply_destination: str
    reply_destination_port: int = 0


class NatPath(NamedTuple):
    """The translated ends of connections that need different source ports. The addresses are packed."""

    zone: int
    protocol: int
    source: bytes
    destination: bytes
    destination_port: int


class SourceNat(NamedTuple):
    """A connection whose source was translated to `port`. `has_dnat`: its destination was, too."""

    path: NatPath
    port: int
    has_dnat: bool


def find(connections: Iterable[FlushConnections]) -> dict[Name, set[FlushConnections]]:
    """Return the connections of this network namespace that match some of these, and which they match.

    Those of zone 0 are left out: they are the host's own. Reads the whole table, which blocks: for a thread.
    Raises OSError (EPERM without CAP_NET_ADMIN).
    """
    wanted = {each: _wanted(each) for each in connections}
    matched = {}
    for _, body in ask(_NETLINK_NETFILTER, _GET, DUMP, bytes(_GENERIC_BYTES)):
        # Cheaper than to decode all of it: most connections are in other zones.
        candidates = [(key, each) for key, each in wanted.items() if each.zone is None or each.zone in body]
        if not candidates:
            continue
        found = {kind & _KIND: (kind, value) for kind, value in attributes(body[_GENERIC_BYTES:])}
        if _ZONE not in found:
            continue
        original, reply = _fields(found[_ORIGINAL][1]), _fields(found[_REPLY][1])
        if keys := {key for key, each in candidates if each.original <= original and each.reply <= reply}:
            matched[_name(body, found)] = keys
    return matched


def delete(names: Iterable[Name]) -> int:
    """Delete connections; return the number of those that had not expired. Blocks and raises as `find`."""
    deleted = 0
    for name in names:
        with suppress(FileNotFoundError):
            for _ in ask(_NETLINK_NETFILTER, _DELETE, _ACKNOWLEDGE, name):
                pass
            deleted += 1
    return deleted


def delete_of_host(is_stale: Callable[[Connection], bool]) -> int:
    """Delete the stale connections of zone 0; return their number. Blocks and raises as `find` does."""
    deleted = 0
    for _, body in ask(_NETLINK_NETFILTER, _GET, DUMP, bytes(_GENERIC_BYTES)):
        found = {kind & _KIND: (kind, value) for kind, value in attributes(body[_GENERIC_BYTES:])}
        if _ZONE not in found and is_stale(_connection(found[_ORIGINAL][1], found[_REPLY][1])):
            deleted += delete([_name(body, found)])
    return deleted


def _name(body: bytes, found: dict[int, tuple[int, bytes]]) -> Name:
    parts = (attribute(*found[kind]) for kind in (_ORIGINAL, _ZONE, _ID) if kind in found)
    return Name(body[:_GENERIC_BYTES] + b"".join(parts))


def _connection(original: bytes, reply: bytes) -> Connection:
    there, back = ({(part, kind): value for part, kind, value in _fields(each)} for each in (original, reply))

    def address(fields: dict[tuple[int, int], bytes], kinds: dict[int, int]) -> str:
        return str(ip_address(_address(fields, kinds)))

    return Connection(
        protocol=there[_PROTOCOL, _NUMBER][0],
        source=address(there, _SOURCE),
        destination=address(there, _DESTINATION),
        destination_port=int.from_bytes(there.get((_PROTOCOL, _DESTINATION_PORT), b""), "big"),
        reply_source=address(back, _SOURCE),
        reply_destination=address(back, _DESTINATION),
        reply_destination_port=int.from_bytes(back.get((_PROTOCOL, _DESTINATION_PORT), b""), "big"),
    )


def count_by_zone() -> tuple[Counter[int], Counter[int]]:
    """Return the counts of all and of closed connections, by zone. Blocks and raises as `find`."""
    counts, closed = Counter[int](), Counter[int]()
    for _, body in ask(_NETLINK_NETFILTER, _GET, DUMP, bytes(_GENERIC_BYTES)):
        found = {kind & _KIND: value for kind, value in attributes(body[_GENERIC_BYTES:])}
        counts[zone := int.from_bytes(found.get(_ZONE, b""), "big")] += 1
        closed[zone] += _is_closed(found.get(_PROTOINFO, b""))
    return counts, closed


def source_nat() -> Iterator[SourceNat]:
    """Yield the connections with ports whose source was translated. Blocks and raises as `find`.

    Linux 5.15 and later send no other connections.
    """
    wanted = b"".join(attribute(kind, _SNAT.to_bytes(4)) for kind in (_STATUS, _STATUS_MASK))
    for _, body in ask(_NETLINK_NETFILTER, _GET, DUMP, bytes(_GENERIC_BYTES) + wanted):
        found = {kind & _KIND: value for kind, value in attributes(body[_GENERIC_BYTES:])}
        if not (status := int.from_bytes(found[_STATUS])) & _SNAT:
            continue
        reply = {(part, kind): value for part, kind, value in _fields(found[_REPLY])}
        if (port := reply.get((_PROTOCOL, _DESTINATION_PORT))) is not None:
            ends = _address(reply, _DESTINATION), _address(reply, _SOURCE)
            zone, number = int.from_bytes(found.get(_ZONE, b"")), reply[_PROTOCOL, _NUMBER][0]
            path = NatPath(zone, number, *ends, int.from_bytes(reply[_PROTOCOL, _SOURCE_PORT]))
            yield SourceNat(path, int.from_bytes(port), bool(status & _DNAT))


def _address(fields: dict[tuple[int, int], bytes], kinds: dict[int, int]) -> bytes:
    return fields.get((_IP, kinds[4])) or fields[_IP, kinds[16]]


@lru_cache(maxsize=256)
def _is_closed(protocol_info: bytes) -> bool:
    return not _CLOSED.isdisjoint(_fields(protocol_info))


def _wanted(connections: FlushConnections) -> _Wanted:
    ways = (_fields_of(way, connections.protocol) for way in (connections.original, connections.reply))
    zone = connections.zone
    return _Wanted(None if zone is None else attribute(_ZONE, zone.to_bytes(2, "big")), *ways)


def _fields(direction: bytes) -> set[Field]:
    """Return the fields of a connection's direction as the kernel encodes it."""
    return {
        (part & _KIND, kind & _KIND, value)
        for part, fields in attributes(direction)
        for kind, value in attributes(fields)
    }


def _fields_of(way: OneWay, protocol: int) -> set[Field]:
    fields = {(_PROTOCOL, _NUMBER, bytes([protocol]))} if protocol else set()
    for address, kinds in ((way.src, _SOURCE), (way.dst, _DESTINATION)):
        if address is not None:
            packed = ip_address(address).packed
            fields.add((_IP, kinds[len(packed)], packed))
    for port, kind in ((way.src_port, _SOURCE_PORT), (way.dst_port, _DESTINATION_PORT)):
        if port is not None:
            fields.add((_PROTOCOL, kind, port.to_bytes(2, "big")))
    return fields
