"""The domains of egress rules: how they are written, and the names and addresses that they cover.

    api.example.com    this name alone
    *.example.com      every name below example.com, at any depth, but not example.com itself
    *                  every name

Domains and names are lower-case ASCII without a final dot. A name from the wire has all other characters
escaped (`wire/dns.py`), so each of its dots separates two labels, and it has no `*`.
"""

import re
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address, IPv6Address, ip_network

from msgspec.structs import replace

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import LiveHost

MAX_LOOKUPS = 256
"""In the record of one security group."""
ANY_NAME = "*"
MAX_PUBLIC_ADDRESSES = 64
"""In the record of one host, which all others read."""
SOME_PUBLIC_ADDRESS = {4: "192.0.2.1", 6: "2001:db8::1"}
"""By IP version, an address that stands in for those of a name that was not resolved (RFC 5737, RFC 3849)."""

_DOMAIN = re.compile(r"\*|(\*|[a-z0-9_-]{1,63})(\.[a-z0-9_-]{1,63})+")
_MAX_LENGTH = 253
_NOT_PUBLIC = tuple(
    ip_network(prefix)
    for prefix in (
        *("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"),  # local, multicast, reserved
        *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "198.18.0.0/15"),  # private
        *("192.0.0.0/24", "168.63.129.16/32"),  # IETF protocols, and the services of Azure's hosts
        *("2001::/23", "2002::/16"),  # IETF protocols and 6to4, which tunnel to any IPv4 address
    )
)
"""Source: IANA's registries of special-purpose addresses. Prefixes for documentation count as public."""
_GLOBAL_V6, _NAT64 = ip_network("2000::/3"), ip_network("64:ff9b::/96")


def domain(text: str) -> str:
    """Return the canonical form of a domain as a user writes it. Raises Invalid."""
    written = text.strip()
    canonical = (written.lower() if written.isascii() else punycode(written)).removesuffix(".")
    if not _is_domain(canonical):
        raise Invalid(f"domain {text[:300]!r} is not a DNS name", _remedy(canonical))
    return canonical


def check_canonical(text: str) -> None:
    """Raise Invalid unless a domain has the form that records have."""
    if domain(text) != text:
        raise Invalid(f"domain {text!r} is not in canonical form", f"write {domain(text)}")


def is_host_name(text: str) -> bool:
    """Whether a name from the wire means only itself in a rule: a query may be for `*.a.example` or `a`."""
    try:
        return "*" not in text and text == domain(text)
    except Invalid:
        return False


def covering(name: str) -> Iterator[str]:
    """Yield the domains that cover a name, or all names of a domain; the narrowest comes first."""
    yield name
    while name := name.partition(".")[2]:
        yield f"*.{name}"
    yield ANY_NAME


def after_nat64(address: str) -> IPv4Address | IPv6Address:
    """Return the IPv4 address that DNS64 has embedded (RFC 6052, section 2.1), or else the address itself."""
    ip = checks.ip(address)
    return IPv4Address(ip.packed[-4:]) if ip in _NAT64 else ip


def is_public(address: str) -> bool:
    """Whether an address is a unicast address of the internet. Raises Invalid."""
    ip = after_nat64(address)
    return (ip.version == 4 or ip in _GLOBAL_V6) and not any(ip in prefix for prefix in _NOT_PUBLIC)


def with_public_addresses(host: LiveHost, addresses: Iterable[str]) -> LiveHost:
    """Return a host's record with the public ones of these addresses, after those that it has."""
    found = {str(checks.ip(each)) for each in addresses if is_public(each)}
    public = sorted(found.difference(host.vteps, host.public_addresses))
    return replace(host, public_addresses=(*host.public_addresses, *public)[:MAX_PUBLIC_ADDRESSES])


def _is_domain(text: str) -> bool:
    return len(text) <= _MAX_LENGTH and bool(_DOMAIN.fullmatch(text)) and not _is_like_address(text)


def _is_like_address(text: str) -> bool:
    return re.fullmatch(r"[0-9.]+(/\d+)?|\[?[0-9a-f]*:[0-9a-f]*:[0-9a-f:.]*]?(/\d+)?", text) is not None


def punycode(text: str) -> str:
    """Return an international name as browsers send it (UTS 46); the same text if it is no name.

    Python's own codec has IDNA 2003, which turns `faß.de` into `fass.de`, the name of another owner.
    """
    import idna

    wildcard = "*." if text.startswith("*.") else ""
    try:
        return wildcard + idna.encode(text.removeprefix(wildcard), uts46=True).decode()
    except UnicodeError:
        return text


def _remedy(text: str) -> str:
    if _is_like_address(text):
        return "write an address as a CIDR"
    host = re.sub(r"^\w+://|[:/].*", "", text)
    if _is_domain(host):
        return f"write {host} alone, and a port as the rule's port"
    if _is_domain(wildcard := f"*.{text.lstrip('*.')}") and "." in wildcard[2:]:
        return f"write {wildcard} for all names below {wildcard[2:]}"
    return "write it like api.example.com or *.example.com"
