"""The mesh: encrypted connections between hosts, below the tunnels. Each host has one address in it."""

import binascii
from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum
from typing import ClassVar

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import MAX_UDP_PORT, Entity

NEW_PORT = 7952
"""The mesh's UDP port in new clusters: next to Plait's other ports, and not assigned by IANA.

The option's default stays WireGuard's 51820, because firewalls of existing clusters allow that one.
"""
NEW_NETWORK = "198.19.0.0/18"
"""The mesh's prefix in new clusters, right below the host uplink's. No network routes it (RFC 2544).

The option's default is in 100.64.0.0/10, which Tailscale's firewall drops. Private ranges belong to clouds,
VPNs and Docker's pools, and proxies with fake addresses begin at 198.18.0.0.
"""
MOST_ADDRESSES = 8
"""The addresses of one host, which all others may try."""
INTERNET_MTU_BYTES = 1500
QUESTIONS_PORT = 51821
"""The UDP port inside the mesh at which agents answer each other."""
CALLBACK_PORTS = range(61820, 61884)
"""The TCP ports inside the mesh at which `plait forward` waits for an agent, which may be a confined one."""
FIRST_RELAY_PORT, LAST_RELAY_PORT = 51822, 51921
KEY_BYTES = 32
"""The length of a Curve25519 key."""
KEY_LASTS_S = 90 * 86400
KEY_COMPONENT = "mesh key"
"""The component of a host's health that reports what blocks the rotation of its key."""
MIGRATION_COMPONENT = "migration"
"""The part of a host's health that exists while it accepts both plain tunnels and the mesh."""
IN_FRAGMENTS = "in fragments"
"""A part of `LiveHost.encryption`: the host's MTU is too small for WireGuard's overhead."""


class Encryption(StrEnum):
    """The encryption of all traffic between a host and the other hosts."""

    OFF = "off"
    MIGRATE = "migrate"
    WIREGUARD = "wireguard"


class MeshHost(Entity, frozen=True, kw_only=True, gc=False):
    """A host's part in the mesh, as its agent writes it. The record lasts while the host is known.

    `address`: in the mesh. `public_key`: WireGuard's, in base64. `endpoints`: where others may reach it, like
    "192.0.2.11:51820", the preferred one first. `device`: random text, new for each device that the host
    creates. `seen_at`: the endpoint at which others see a host that is behind a NAT; "" without a NAT.

    `key_made_at`: seconds since 1970; 0 in a record of an early version. `detour_key`: the public key of
    the host's second device while `public_key` is about to change. `first_key`: the key that the host joined
    with, once it has another. `gossip_key`: `LiveHost.public_key`, in a cluster with a confined host.
    """

    kind: ClassVar[str] = "mesh host"

    name: str
    address: str
    public_key: str
    endpoints: tuple[str, ...] = ()
    device: str = ""
    seen_at: str = ""
    key_made_at: int = 0
    detour_key: str = ""
    first_key: str = ""
    gossip_key: str = ""

    def __post_init__(self) -> None:
        checks.name(self.name, "host")
        if checks.ip(self.address, "mesh address").version != 4:
            raise Invalid(f"mesh address {self.address} is not IPv4", "write it like 100.64.0.1")
        for key in (self.public_key, *filter(None, (self.detour_key, self.first_key))):
            public_key(key)
        checks.hex_digits(self.gossip_key, "key of gossip")
        if not 0 <= self.key_made_at < 1 << 36:
            raise Invalid(f"time of the key {self.key_made_at} is out of range", "write seconds since 1970")
        for each in (*self.endpoints, *((self.seen_at,) if self.seen_at else ())):
            endpoint(each)

    @property
    def is_hidden(self) -> bool:
        """Whether the host is behind a NAT: other hosts reach it only after it has sent a packet to them."""
        return bool(self.seen_at)

    @property
    def outside_addresses(self) -> list[str]:
        """The addresses of its endpoints, and that of its NAT."""
        return [endpoint(each)[0] for each in (*self.endpoints, self.seen_at) if each]

    @property
    def identity(self) -> str:
        """The text that distinguishes two machines of one name, however often their keys change."""
        return self.first_key or self.public_key

    @property
    def address_and_key(self) -> tuple[str, str]:
        """The two values that only one host may have."""
        # Base64 has several spellings of one key.
        key = binascii.b2a_base64(binascii.a2b_base64(self.public_key), newline=False)
        return self.address, key.decode()


def holders(records: Sequence[MeshHost], *rights: Mapping[str, Collection[str]]) -> dict[str, str]:
    """Return the host that holds each address and key in `records`.

    `rights` have values by host, the strongest first. Without any right, the first record holds a value.
    """
    claims = [(value, record.name) for record in records for value in record.address_and_key]
    rightful = [(value, host) for right in rights for value, host in claims if value in right.get(host, ())]
    return dict(reversed((*rightful, *claims)))


class KeyRequest(Entity, frozen=True, kw_only=True, gc=False):
    """An operator's request that a host replace `public_key`; with `force` even if packets are lost."""

    kind: ClassVar[str] = "request for a new key"

    public_key: str
    force: bool = False


def public_key(value: str) -> str:
    """A public key of WireGuard. Raises Invalid."""
    try:
        size = len(binascii.a2b_base64(value, strict_mode=True))
    except ValueError:
        size = 0
    if size != KEY_BYTES:
        raise Invalid(f"public key {value!r} is not {KEY_BYTES} bytes in base64", "`wg pubkey` prints one")
    return value


def endpoint(value: str) -> tuple[str, int]:
    """Return the address and the UDP port of 192.0.2.11:51820 or [2001:db8::1]:51820. Raises Invalid."""
    host, _, port = value.rpartition(":")
    address = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if not port.isdecimal() or not 1 <= int(port) <= MAX_UDP_PORT or (":" in address) != (address != host):
        raise Invalid(
            f"endpoint {value!r} is not valid", "write it like 192.0.2.11:51820 or [2001:db8::1]:51820"
        )
    found = checks.ip(address, "endpoint")
    if found.is_unspecified or found.is_multicast:
        raise Invalid(f"endpoint {value!r} is not the address of a host", "write it like 192.0.2.11:51820")
    return str(found), int(port)


def host_address(value: str, what: str = "address") -> str:
    """Return an address that another host can send to, in canonical form. Raises Invalid."""
    found = checks.ip(value, what)
    if found.is_unspecified or found.is_multicast or (found.version == 6 and found.is_link_local):
        raise Invalid(f"{what} {value!r} is not the address of a host", "write it like 192.0.2.11")
    return str(found)
