"""A port's extra DHCP options: from the names and values that dnsmasq or ML2/OVN take to codes and bytes.

Source: `dnsmasq --help dhcp`, `dnsmasq --help dhcp6`, the tables of its dhcp-common.c, and those of
neutron/common/ovn/constants.py.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from typing import Any, NamedTuple

from plait.intent.ports.dhcp_options import check_options
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import DhcpOption
from plait.model.networks.dhcp_options import turned_off
from plait.wire.dhcp import Option, classless_routes
from plait.wire.dhcpv6 import link_layer_duid, ntp_servers
from plait.wire.domain_names import encode_names

_TAGS = {
    **dict.fromkeys(("tag:ipxe", "tag:ipxe6"), True),
    **dict.fromkeys(("tag:!ipxe", "tag:!ipxe6", "!175"), False),
}
"""The tags that Neutron's dnsmasq sets and Ironic writes. True means iPXE, and False all other clients."""

_DISABLED = "dhcp_disabled"
_FIRMWARES_FILE = "bootfile-name-alt"

_NEXT_SERVER = 255
"""dnsmasq's code for the header's siaddr. Plait fills that from option 150, or from an address in 66."""

_ADDRESS = 6, 5
_NOT_SENT = (4, 61), (6, 61), _ADDRESS
"""A client's id, because Plait knows the port without it, and an address, because a lease has the port's."""

_UNITS_S = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


class _Key(NamedTuple):
    """What the name of an option means. The fields are those of `DhcpOption`."""

    version: int
    code: int
    for_ipxe: bool | None


def dhcp_options(extra: Iterable[Mapping[str, Any]]) -> tuple[DhcpOption, ...]:
    """Return a port's `extra_dhcp_opts`, sorted. Raises Invalid for an unknown name or an unfit value.

    If two names mean the same option, the one with its number counts, because Ironic writes numbers.
    """
    options: dict[_Key, DhcpOption] = {}
    servers: dict[_Key, str] = {}
    disabled = set()
    for each in sorted(extra, key=lambda each: (each["opt_name"][-1:].isdecimal(), each["opt_name"])):
        version, name, value = each["ip_version"], each["opt_name"], each["opt_value"] or ""
        if name == _DISABLED:
            disabled |= {version} if value.lower() == "true" else set()
        elif (key := _key(version, name)) is None or key[:2] in _NOT_SENT:
            continue
        elif key[:2] == (4, _NEXT_SERVER) or (key[:2] == (4, Option.TFTP_SERVERS) and not _are_ipv4(value)):
            servers[key] = value.strip('"')
        else:
            options[key] = _option(key, name, value)
    for key, server in sorted(servers.items(), key=lambda item: item[0].code, reverse=True):
        _add_boot_server(options, key, server)
    kept = (option for option in options.values() if option.version not in disabled)
    return check_options((*kept, *map(turned_off, disabled)))


def known_options(extra: Iterable[Mapping[str, Any]]) -> tuple[DhcpOption, ...]:
    """As `dhcp_options`, without unfit ones: ports from before Plait may have some, which others ignored."""

    def is_fit(option: Mapping[str, Any]) -> bool:
        with suppress(Invalid):
            dhcp_options([option])
            return True
        return False

    return dhcp_options(filter(is_fit, extra))


def foreign_addresses(port: Mapping[str, Any]) -> Iterator[str]:
    """Yield the values of a port's option `ia-addr` that are not among its addresses."""
    own = {checks.ip(each["ip_address"]) for each in port["fixed_ips"]}
    for each in port.get("extra_dhcp_opts") or ():
        with suppress(Invalid):
            key = _key(each["ip_version"], each["opt_name"])
            if (
                key is not None
                and key[:2] == _ADDRESS
                and checks.ip(each["opt_value"].strip("[]")) not in own
            ):
                yield each["opt_value"]


def _key(version: int, text: str) -> _Key | None:
    """Return the meaning of a name like `tag:!ipxe,option:bootfile-name`. Raises Invalid.

    Return None if only the other DHCP has this option, because clients send the same names for both.
    """
    tag, _, name = text.lower().rpartition(",")
    if tag and tag not in _TAGS:
        raise Invalid(f"DHCP option {text!r} has an unknown tag: choose tag:ipxe or tag:!ipxe")
    name, for_ipxe = name.strip().removeprefix("option:").removeprefix("option6:"), _TAGS.get(tag)
    if name == _FIRMWARES_FILE:
        name, for_ipxe = "bootfile-name", False
    if name in _KNOWN[version]:
        return _Key(version, _KNOWN[version][name][0], for_ipxe)
    if name in _KNOWN[10 - version]:
        return None
    if not name.isdecimal():
        raise Invalid(f"DHCP option {text!r} is unknown: choose its number, or a name that dnsmasq knows")
    return _Key(version, int(name), for_ipxe)


def _option(key: _Key, name: str, value: str) -> DhcpOption:
    """ML2/OVN takes texts in quotes, and lists in braces. For dnsmasq, quotes turn any value into a text."""
    encode = next((each for code, each in _KNOWN[key.version].values() if code == key.code), _guessed)
    bare = value
    if re.fullmatch(r'".*"', value):
        bare, encode = value[1:-1], _text if encode is _guessed else encode
    elif re.fullmatch(r"\{.*\}", value) and encode not in (_text, _guessed):
        bare = value[1:-1]
    try:
        return DhcpOption(key.version, key.code, encode(bare).hex() if bare else "", key.for_ipxe)
    except (ValueError, OverflowError) as error:
        raise Invalid(f"DHCP option {name} can't be {value!r}: {error}") from None


def _add_boot_server(options: dict[_Key, DhcpOption], key: _Key, server: str) -> None:
    """Make `server` the next server of the header. A name can't be that, so it only serves as option 66."""
    named, listed = key._replace(code=Option.TFTP_SERVER_NAME), key._replace(code=Option.TFTP_SERVERS)
    if not server:
        return
    if _are_ipv4(server) and (named in options or listed in options):
        first, others = _addresses(server).hex(), options[listed].data if listed in options else ""
        data = others if others.startswith(first) else first + others
        options[listed] = DhcpOption(4, int(Option.TFTP_SERVERS), data, key.for_ipxe)
    options.setdefault(
        named, DhcpOption(4, int(Option.TFTP_SERVER_NAME), server.encode().hex(), key.for_ipxe)
    )


def _are_ipv4(value: str) -> bool:
    with suppress(ValueError):
        return all(IPv4Address(each.strip()) for each in value.strip("{}").split(","))
    return False


# -- from text to bytes; each may raise ValueError or OverflowError


def _text(value: str) -> bytes:
    return value.encode()


def _addresses(value: str) -> bytes:
    return b"".join(checks.ip(each.strip(" []")).packed for each in value.split(","))


def _names(value: str) -> bytes:
    return encode_names([checks.domain(each.strip().rstrip(".")) for each in value.split(",")])


def _number(size_bytes: int) -> Callable[[str], bytes]:
    return lambda value: int(value).to_bytes(size_bytes, "big")


def _seconds(value: str) -> bytes:
    """Like `600`, `12h` or `infinite`."""
    if value == "infinite":
        return b"\xff" * 4
    found = re.fullmatch(r"(\d+)([smhdw]?)", value.lower())
    if found is None:
        raise ValueError("write it like 600 or 12h")
    return (int(found[1]) * _UNITS_S[found[2]]).to_bytes(4, "big")


def _duid(value: str) -> bytes:
    """ML2/OVN takes the server's MAC."""
    return link_layer_duid(bytes.fromhex(checks.mac(value).replace(":", "")))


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
        "netmask": (1, _addresses),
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
        "lease-time": (51, _seconds),
        "server-id": (54, _addresses),
        "t1": (58, _seconds),
        "t2": (59, _seconds),
        "vendor-class": (60, _guessed),
        "client-id": (61, _guessed),
        "nis+-domain": (64, _text),
        "nis+-server": (65, _addresses),
        "tftp-server": (66, _text),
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
        "tftp-server-address": (150, _addresses),
        "path-prefix": (210, _text),
        "ms-classless-static-route": (249, _routes),
        "wpad": (252, _text),
        "server-ip-address": (_NEXT_SERVER, _addresses),
    },
    6: {
        "server-id": (2, _duid),
        "ia-addr": (5, _addresses),
        "sip-server-domain": (21, _names),
        "sip-server": (22, _addresses),
        "dns-server": (23, _addresses),
        "domain-search": (24, _names),
        "nis-server": (27, _addresses),
        "nis+-server": (28, _addresses),
        "nis-domain": (29, _names),
        "nis+-domain": (30, _names),
        "sntp-server": (31, _addresses),
        "information-refresh-time": (32, _seconds),
        "posix-timezone": (41, _text),
        "tzdb-timezone": (42, _text),
        "ntp-server": (56, lambda value: ntp_servers([_addresses(each) for each in value.split(",")])),
        "bootfile-url": (59, _text),
        "bootfile-name": (59, _text),
        "bootfile-param": (60, lambda value: _counted(value.split(","))),
    },
}
"""IP version -> name in lower case -> code and form of the value."""
