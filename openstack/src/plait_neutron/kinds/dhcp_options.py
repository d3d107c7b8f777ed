"""A port's extra DHCP options: from the names and values that dnsmasq takes to codes and bytes.

Source: `dnsmasq --help dhcp`, `dnsmasq --help dhcp6`, and the tables of its dhcp-common.c.
"""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DhcpOption
from plait.wire.dhcp import classless_routes
from plait.wire.dhcpv6 import ntp_servers
from plait.wire.domain_names import encode_names

_CLIENT_ID = ("client-id", "61")
"""By it a server would recognize the port, which Plait does without."""

_SERVER_ADDRESS = "server-ip-address"
"""The next server in the header of an answer. Plait takes it from option 150, or from an address in 66."""

_TFTP_SERVER, _TFTP_ADDRESSES = "tftp-server", "tftp-server-address"


def dhcp_options(extra: Iterable[dict[str, Any]]) -> tuple[DhcpOption, ...]:
    """Return a port's `extra_dhcp_opts`, sorted. Raises Invalid for an unknown name or an unfit value."""
    named = {(each["ip_version"], each["opt_name"]): each["opt_value"] or "" for each in extra}
    if server := named.pop((4, _SERVER_ADDRESS), None):
        if (4, _TFTP_SERVER) not in named:
            named[4, _TFTP_SERVER] = server
        elif _is_address(server):  # The header's field holds only an address.
            named.setdefault((4, _TFTP_ADDRESSES), server)
    options = [
        _option(version, name, value)
        for (version, name), value in named.items()
        if name not in _CLIENT_ID and not _is_of_other_version(version, name)
    ]
    return tuple(sorted(options, key=lambda each: (each.version, each.code)))


def known_options(extra: Iterable[dict[str, Any]]) -> tuple[DhcpOption, ...]:
    """As `dhcp_options`, without unfit ones: ports from before Plait may have some, which others ignored."""

    def is_fit(option: dict[str, Any]) -> bool:
        with suppress(Invalid):
            dhcp_options([option])
            return True
        return False

    return dhcp_options(filter(is_fit, extra))


def _is_address(value: str) -> bool:
    with suppress(ValueError):
        IPv4Address(value)
        return True
    return False


def _is_of_other_version(version: int, name: str) -> bool:
    """Whether only the other DHCP has this option. Clients of Neutron send the same names for both."""
    return name not in _KNOWN[version] and (name in _KNOWN[10 - version] or name == _SERVER_ADDRESS)


def _option(version: int, name: str, value: str) -> DhcpOption:
    code, encode = _KNOWN[version].get(name, (None, _guessed))
    if code is None:
        if not name.isdecimal():
            raise Invalid(f"DHCP option {name!r} is unknown: choose its number, or a name that dnsmasq knows")
        code = int(name)
        encode = next((each for known, each in _KNOWN[version].values() if known == code), _guessed)
    try:
        return DhcpOption(version, code, encode(value).hex() if value else "")
    except (ValueError, OverflowError) as error:
        raise Invalid(f"DHCP option {name} can't be {value!r}: {error}") from None


# -- from text to bytes; each may raise ValueError or OverflowError


def _text(value: str) -> bytes:
    return value.encode()


def _addresses(value: str) -> bytes:
    return b"".join(checks.ip(each.strip(" []")).packed for each in value.split(","))


def _names(value: str) -> bytes:
    return encode_names([checks.domain(each.strip().rstrip(".")) for each in value.split(",")])


def _number(size_bytes: int) -> Callable[[str], bytes]:
    return lambda value: int(value).to_bytes(size_bytes, "big")


def _routes(value: str) -> bytes:
    """Like `10.1.0.0/16,10.0.0.9,0.0.0.0/0,10.0.0.1`."""
    parts = [each.strip() for each in value.split(",")]
    if len(parts) % 2:
        raise ValueError("write it like 10.1.0.0/16,10.0.0.9")
    pairs = zip(parts[::2], parts[1::2], strict=True)
    return classless_routes((IPv4Network(prefix), _addresses(router)) for prefix, router in pairs)


def _counted(values: Iterable[str]) -> bytes:
    """Each behind its length in two bytes (RFC 5970, section 3.2)."""
    return b"".join(len(each).to_bytes(2, "big") + each.encode() for each in values)


def _guessed(value: str) -> bytes:
    """As dnsmasq: addresses, bytes in hex like 0a:1b, a number in as few bytes as it needs, or text."""
    if re.fullmatch(r"[0-9a-fA-F]{1,2}(:[0-9a-fA-F]{1,2})+", value):
        return bytes(int(each, 16) for each in value.split(":"))
    if value.isdecimal():
        number = int(value)
        return number.to_bytes(1 if number < 1 << 8 else 2 if number < 1 << 16 else 4, "big")
    try:
        return _addresses(value)
    except Invalid:
        return value.encode()


_KNOWN: dict[int, dict[str, tuple[int, Callable[[str], bytes]]]] = {
    4: {
        "time-offset": (2, _number(4)),
        "router": (3, _addresses),
        "dns-server": (6, _addresses),
        "log-server": (7, _addresses),
        "lpr-server": (9, _addresses),
        "boot-file-size": (13, _number(2)),
        "domain-name": (15, _text),
        "swap-server": (16, _addresses),
        "root-path": (17, _text),
        "extension-path": (18, _text),
        "ip-forward-enable": (19, _number(1)),
        "non-local-source-routing": (20, _number(1)),
        "policy-filter": (21, _addresses),
        "max-datagram-reassembly": (22, _number(2)),
        "default-ttl": (23, _number(1)),
        "mtu": (26, _number(2)),
        "all-subnets-local": (27, _number(1)),
        "router-discovery": (31, _number(1)),
        "router-solicitation": (32, _addresses),
        "static-route": (33, _addresses),
        "trailer-encapsulation": (34, _number(1)),
        "arp-timeout": (35, _number(4)),
        "ethernet-encap": (36, _number(1)),
        "tcp-ttl": (37, _number(1)),
        "tcp-keepalive": (38, _number(4)),
        "nis-domain": (40, _text),
        "nis-server": (41, _addresses),
        "ntp-server": (42, _addresses),
        "netbios-ns": (44, _addresses),
        "netbios-dd": (45, _addresses),
        "netbios-nodetype": (46, _number(1)),
        "netbios-scope": (47, _guessed),
        "x-windows-fs": (48, _addresses),
        "x-windows-dm": (49, _addresses),
        "vendor-class": (60, _guessed),
        "nis+-domain": (64, _text),
        "nis+-server": (65, _addresses),
        _TFTP_SERVER: (66, _text),
        "bootfile-name": (67, _text),
        "mobile-ip-home": (68, _addresses),
        "smtp-server": (69, _addresses),
        "pop3-server": (70, _addresses),
        "nntp-server": (71, _addresses),
        "irc-server": (74, _addresses),
        "user-class": (77, _guessed),
        "client-arch": (93, _number(2)),
        "client-interface-id": (94, _guessed),
        "client-machine-id": (97, _guessed),
        "posix-timezone": (100, _text),
        "tzdb-timezone": (101, _text),
        "ipv6-only": (108, _number(4)),
        "domain-search": (119, _names),
        "sip-server": (120, _guessed),
        "classless-static-route": (121, _routes),
        "vendor-id-encap": (125, _guessed),
        _TFTP_ADDRESSES: (150, _addresses),
        "path-prefix": (210, _text),
        "ms-classless-static-route": (249, _routes),
        "wpad": (252, _text),
    },
    6: {
        "sip-server-domain": (21, _names),
        "sip-server": (22, _addresses),
        "dns-server": (23, _addresses),
        "domain-search": (24, _names),
        "nis-server": (27, _addresses),
        "nis+-server": (28, _addresses),
        "nis-domain": (29, _names),
        "nis+-domain": (30, _names),
        "sntp-server": (31, _addresses),
        "information-refresh-time": (32, _number(4)),
        "posix-timezone": (41, _text),
        "tzdb-timezone": (42, _text),
        "ntp-server": (56, lambda value: ntp_servers([_addresses(each) for each in value.split(",")])),
        "bootfile-url": (59, _text),
        "bootfile-name": (59, _text),
        "bootfile-param": (60, lambda value: _counted(value.split(","))),
    },
}
"""IP version -> name -> code and form of the value."""
