"""BGP neighbours, and a host's end of the border."""

import re
from hashlib import blake2b
from ipaddress import IPv4Address
from typing import ClassVar

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Entity

HOLD_S = 9
"""A BGP session ends after so long without a message, and with it the neighbour's routes."""
_LAST_ASN = 0xFFFFFFFE
_RESERVED_ASNS = (23456, 65535)
"""Source: RFC 6793, section 9; RFC 7300."""
_ASN = re.compile(r"(?:AS ?)?(?:([0-9]{1,5})\.)?([0-9]{1,20})", re.IGNORECASE | re.ASCII)


class BgpNeighbour(Entity, frozen=True, kw_only=True, gc=False):
    """A router with which `hosts` have a session; without `hosts`, all have. `local_asn` is the cluster's."""

    kind: ClassVar[str] = "BGP neighbor"

    address: str
    asn: int
    local_asn: int
    hosts: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        checks.address(self.address, "neighbor")
        if not is_routable(self.address):
            raise Invalid(f"{self.address} can't be a neighbor", "name the router's own unicast address")
        _check_asn(self.asn)
        _check_asn(self.local_asn)
        for host in self.hosts:
            checks.name(host, "host")

    @property
    def id(self) -> str:
        return self.address


class Border(msgspec.Struct, frozen=True):
    """This host's address for foreign VTEPs, and the switch's tunnel port to them.

    `is_of_plane`: the reach plane `evpn` carries foreign endpoints by the cluster's own plain tunnels. The
    border then only adds ARP and ND. `swarm_port`: the last known data port of the host's swarm, if any.
    `mtu_bytes`: the largest packet that the tunnels from `vtep` carry; 0 until that is known.
    """

    vtep: str
    ofport: int
    is_of_plane: bool = False
    swarm_port: int = 0
    mtu_bytes: int = 0


class ForeignNeighbour(msgspec.Struct, frozen=True, gc=False):
    """An address in a stretched network that this host has resolved by ARP or ND."""

    network: str
    address: str
    mac: str

    @property
    def id(self) -> str:
        return f"{self.network}/{self.address}"


def is_routable(address: str) -> bool:
    """Whether another machine can have this address as a BGP speaker or a VTEP."""
    ip = checks.ip(address)
    return not (ip.is_unspecified or ip.is_multicast or ip.is_loopback or ip.is_link_local or ip.is_reserved)


def router_id(address: str) -> str:
    """Return the BGP identifier of a host: its address, or a digest of an IPv6 address (RFC 6286)."""
    if ":" not in address:
        return address
    return str(IPv4Address(b"\x0a" + blake2b(address.encode(), digest_size=3).digest()))


def parse_asn(text: str) -> int:
    """Return an AS number, written like 65000, AS65000 or 1.10 (RFC 5396). Raises Invalid."""
    parts = _ASN.fullmatch(text.strip())
    if parts is None or (parts[1] and int(parts[2]) > 0xFFFF):
        raise Invalid(f"{text[:40]!r} is not an AS number", "write it like 65000")
    asn = (int(parts[1] or 0) << 16) + int(parts[2])
    _check_asn(asn)
    return asn


def _check_asn(asn: int) -> None:
    if not 1 <= asn <= _LAST_ASN or asn in _RESERVED_ASNS:
        raise Invalid(f"AS {asn} is reserved or out of range", "private AS numbers are 64512 to 65534")
