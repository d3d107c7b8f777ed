"""The addresses and the main routing table of this host, by rtnetlink. Calls block, and raise OSError.

Devices are indexes. Source: rtnetlink(7); include/uapi/linux/if_addr.h and rtnetlink.h.
"""

import socket
import struct
from collections.abc import Iterator
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from plait.net.ip.netlink_messages import CREATE, DUMP, REPLACE, ask, attribute, attributes, request_change

_ADDRESS = struct.Struct("=BBBBI")  # ifaddrmsg: family, prefix length, flags, scope, index
_ROUTE = struct.Struct("=BBBBBBBBI")  # rtmsg: family, lengths, TOS, table, protocol, scope, type, flags
_NEXT_HOP = struct.Struct("=HBBi")  # rtnexthop: length, flags, weight, index
_NUMBER = struct.Struct("=I")
_NEWADDR, _DELADDR, _GETADDR, _NEWROUTE, _DELROUTE, _GETROUTE = 20, 21, 22, 24, 25, 26
_IFA_ADDRESS, _IFA_LOCAL, _IFA_CACHEINFO, _IFA_FLAGS = 1, 2, 6, 8
_TEMPORARY, _NODAD, _NOPREFIXROUTE, _CLONED = 0x1, 0x2, 0x200, 0x200
_UNSTABLE = 0x01 | 0x08 | 0x20  # IFA_F_SECONDARY or IFA_F_TEMPORARY, IFA_F_DADFAILED, IFA_F_DEPRECATED
_RTA_DST, _RTA_OIF, _RTA_PRIORITY, _RTA_PREFSRC, _RTA_METRICS, _RTA_MULTIPATH = 1, 4, 6, 7, 8, 9
_RTAX_LOCK, _RTAX_MTU = 1, 2
_MAIN, _BOOT, _ON_LINK, _UNICAST = 254, 3, 253, 1
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}


class Address(NamedTuple):
    """An address of a device. `is_lasting`: its scope is global, and it is no temporary address of IPv6.

    `is_stable`: it is also neither secondary nor deprecated, and no other host has it.
    """

    device: int
    address: str
    bits: int
    is_lasting: bool = False
    is_stable: bool = False


class DeviceRoute(NamedTuple):
    """A route by a device. `mtu_bytes` 0: the device's. `source` "": the kernel chooses it."""

    device: int
    prefix: str
    metric: int
    mtu_bytes: int
    source: str = ""


def addresses() -> Iterator[Address]:
    """Yield the addresses of all devices."""
    for _, body in ask(socket.NETLINK_ROUTE, _GETADDR, DUMP, bytes(_ADDRESS.size)):
        family, bits, flags, scope, device = _ADDRESS.unpack_from(body)
        if family in _FAMILIES.values():
            fields = dict(attributes(body[_ADDRESS.size :]))
            is_temporary = family == socket.AF_INET6 and flags & _TEMPORARY
            # On a point-to-point link, IFA_ADDRESS is that of the far end.
            address = ip_address(fields.get(_IFA_LOCAL) or fields[_IFA_ADDRESS])
            is_lasting = not scope and not is_temporary
            yield Address(device, str(address), bits, is_lasting, is_lasting and not flags & _UNSTABLE)


def routes(*, only_default: bool = False) -> Iterator[DeviceRoute]:
    """Yield the unicast routes, once for each next hop."""
    for _, body in ask(socket.NETLINK_ROUTE, _GETROUTE, DUMP, bytes(_ROUTE.size)):
        family, bits, _, _, table, _, _, kind, flags = _ROUTE.unpack_from(body)
        if family not in _FAMILIES.values() or (table, kind) != (_MAIN, _UNICAST) or flags & _CLONED:
            continue
        if only_default and bits:
            continue
        fields = dict(attributes(body[_ROUTE.size :]))
        first = ip_address(fields.get(_RTA_DST, bytes(4 if family == socket.AF_INET else 16)))
        mtu_bytes = _number(dict(attributes(fields.get(_RTA_METRICS, b""))), _RTAX_MTU)
        source = str(ip_address(fields[_RTA_PREFSRC])) if _RTA_PREFSRC in fields else ""
        for device in next_hop_devices(fields):
            yield DeviceRoute(device, f"{first}/{bits}", _number(fields, _RTA_PRIORITY), mtu_bytes, source)


def add_address(wanted: Address) -> None:
    """Add an address without a route. The host does not choose it as the source on other devices."""
    more = attribute(_IFA_FLAGS, _NUMBER.pack(_NOPREFIXROUTE | (_NODAD if ":" in wanted.address else 0)))
    if ":" in wanted.address:
        more += attribute(_IFA_CACHEINFO, struct.pack("=4I", 0, 0xFFFFFFFF, 0, 0))  # It is deprecated.
    request_change(_NEWADDR, CREATE | REPLACE, _of_address(wanted) + more)


def remove_address(present: Address) -> None:
    request_change(_DELADDR, 0, _of_address(present))


def add_route(wanted: DeviceRoute) -> None:
    """Add or replace a route without a gateway. Its MTU is locked, so it holds for forwarded packets."""
    metrics = attribute(_RTAX_LOCK, _NUMBER.pack(1 << _RTAX_MTU))
    more = attribute(_RTA_METRICS, metrics + attribute(_RTAX_MTU, _NUMBER.pack(wanted.mtu_bytes)))
    if wanted.source:
        more += attribute(_RTA_PREFSRC, ip_address(wanted.source).packed)
    request_change(_NEWROUTE, CREATE | REPLACE, _of_route(wanted) + more)


def remove_route(present: DeviceRoute) -> None:
    """Remove a route of `add_route`."""
    request_change(_DELROUTE, 0, _of_route(present))


def _of_address(of: Address) -> bytes:
    own = ip_address(of.address)
    head = _ADDRESS.pack(_FAMILIES[own.version], of.bits, 0, _ON_LINK, of.device)
    return head + attribute(_IFA_LOCAL, own.packed) + attribute(_IFA_ADDRESS, own.packed)


def _of_route(of: DeviceRoute) -> bytes:
    to = ip_network(of.prefix)
    head = _ROUTE.pack(_FAMILIES[to.version], to.prefixlen, 0, 0, _MAIN, _BOOT, _ON_LINK, _UNICAST, 0)
    numbers = attribute(_RTA_OIF, _NUMBER.pack(of.device)) + attribute(_RTA_PRIORITY, _NUMBER.pack(of.metric))
    return head + attribute(_RTA_DST, to.network_address.packed) + numbers


def _number(fields: dict[int, bytes], kind: int) -> int:
    return int(_NUMBER.unpack(fields[kind])[0]) if kind in fields else 0


def next_hop_devices(fields: dict[int, bytes]) -> Iterator[int]:
    """Yield the device of each next hop in a route's attributes."""
    if _RTA_OIF in fields:
        yield _number(fields, _RTA_OIF)
    hops = fields.get(_RTA_MULTIPATH, b"")
    while len(hops) >= _NEXT_HOP.size:
        length, _, _, device = _NEXT_HOP.unpack_from(hops)
        yield device
        hops = hops[max(length, _NEXT_HOP.size) :]
