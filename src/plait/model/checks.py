"""Checks of single values: each returns the canonical form, or raises `Invalid` with the remedy."""

import ipaddress
import re
from _socket import AF_INET, AF_INET6, inet_pton  # `socket` would delay each command by 3 ms.
from collections.abc import Sized
from contextlib import suppress
from functools import lru_cache

from plait.model.messages import PlaitError

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address
IPNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network

MAX_TITLE = 255
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}\Z")
_RULE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:-]{0,98}\Z")
_WORKLOAD = re.compile(r"[\w.-]{1,250}(/[\w.-]{1,250})?\Z", re.ASCII)
_DEVICE = re.compile(r"[^\s/:\0]{1,15}\Z")
_LABEL = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9])?\Z")
_ALIAS = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\Z", re.ASCII)
_MAC = r"[0-9a-f]{1,2}(?:[:-][0-9a-f]{1,2}){5}|(?:[0-9a-f]{4}[.:-]?){2}[0-9a-f]{4}"
"""As Linux, Windows, routers and hypervisors print it: 02:00:00:00:00:01, 02-00-…, 0200.0000.0001, 0:1c:…"""
_NO_TEXT = "[\0-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufeff\ufffe\uffff]"
"""Control characters, line breaks, and the marks that reverse the direction of the text after them."""
_CANONICAL_MAC = re.compile(r"(?!00:00:00:00:00:00)[0-9a-f][02468ace](?::[0-9a-f]{2}){5}")


class Invalid(PlaitError, ValueError):
    """An invalid value. The message names it and a valid alternative."""


def name(value: str, what: str) -> str:
    """A name or id: 1 to 63 letters, digits, '_', '.', '-'; it becomes part of store keys."""
    if not _NAME.match(value):
        raise Invalid(
            f"{what} {value!r} is not a name",
            "use 1 to 63 letters, digits, '.', '_' or '-', beginning with a letter or digit",
        )
    return value


def is_name(value: str) -> bool:
    """Whether a text can be a name."""
    return _NAME.match(value) is not None


def workload(value: str) -> str:
    """The name of a container or of a swarm's service, or PROJECT/SERVICE of Compose."""
    if not is_workload(value):
        raise Invalid(f"container {value[:100]!r} is not a name", "write NAME, or PROJECT/SERVICE of Compose")
    return value


def is_workload(value: str) -> bool:
    """Whether a text can name a workload."""
    return _WORKLOAD.match(value) is not None


def title(value: str) -> str:
    """A title for people: one line of text, which need not be unique; "" means no title."""
    if len(value) > MAX_TITLE:
        raise Invalid(f"title {value[:40]!r} is not one line of at most {MAX_TITLE} characters", "shorten it")
    if control := control_character(value):
        raise Invalid(f"title {value[:40]!r} is not one line of text", f"remove the character {control!r}")
    return value


def is_title(value: str) -> bool:
    """Whether a text can be a title."""
    return len(value) <= MAX_TITLE and not control_character(value)


def control_character(value: str) -> str:
    """Return the first character that one line of text can't have; "" if there is none."""
    # Compiling the pattern would delay each command by 2 ms.
    found = None if value.isprintable() else re.search(_NO_TEXT, value)
    return "" if found is None else found[0]


def rule_name(value: str) -> str:
    """The name of a rule: like `name`, or with a prefix if it was generated, such as `connect:web`."""
    if not _RULE_NAME.match(value):
        raise Invalid(f"rule {value!r} is not a name", "use letters, digits, '.', '_' or '-'")
    return value


def in_range(value: int | None, first: int, last: int, what: str, hint: str = "") -> None:
    """Raise Invalid for a number outside of a closed range; None passes. `hint` ends the message."""
    if value is not None and not first <= value <= last:
        raise Invalid(f"{what} {value} is out of range", f"choose {first} to {last}{hint}")


def at_most(most: int, parts: Sized, what: str, owner: str) -> None:
    """Raise Invalid if an object would have too many parts of one kind."""
    if len(parts) > most:
        raise Invalid(f"{owner} would have {len(parts)} {what}", f"{most} is the most")


def device(value: str) -> str:
    """A network device's name as Linux takes it: 1 to 15 bytes (IFNAMSIZ), no '/', ':' or white space."""
    if not _DEVICE.match(value) or len(value.encode()) > 15 or value in (".", ".."):
        way_out = "use 1 to 15 characters without '/', ':' and spaces"
        raise Invalid(f"device {value!r} is not a Linux interface name", way_out)
    return value


def hex_digits(value: str, what: str) -> str:
    """Whole bytes in hex digits, or an empty string."""
    try:
        bytes.fromhex(value)
    except ValueError:
        raise Invalid(f"{what} {value!r} is not bytes in hex digits", "write it like 0a1b2c") from None
    return value


def mac(value: str) -> str:
    """A unicast MAC address in lower case with colons."""
    if _CANONICAL_MAC.fullmatch(value):
        return value  # the form that all records have
    text = value.strip().lower()
    if not re.fullmatch(_MAC, text):
        raise Invalid(f"MAC {value!r} is not six bytes in hex", "write it like 02:00:00:00:00:01")
    parts = re.split("[:-]", text)
    digits = "".join(each.zfill(2) for each in parts) if len(parts) == 6 else re.sub("[.:-]", "", text)
    text = ":".join(digits[at : at + 2] for at in range(0, 12, 2))
    if int(text[:2], 16) & 1:
        raise Invalid(f"MAC {value!r} is a multicast address", "clear the lowest bit of its first byte")
    if text == "00:00:00:00:00:00":
        raise Invalid(f"MAC {value!r} is not a valid interface address", "choose another or leave it out")
    return text


def canonical_mac(value: str) -> None:
    """Raise Invalid unless a MAC address has the form that records have."""
    if not _CANONICAL_MAC.fullmatch(value):
        raise Invalid(f"MAC {value!r} is not in canonical form", f"write {mac(value)}")


def ip(value: str, what: str = "address") -> IPAddress:
    """An IPv4 or IPv6 address, of any kind, without a scope."""
    try:
        # The C library accepts the same IPv4 addresses as `ipaddress`, in a fifth of the time.
        address = ipaddress.ip_address(value if ":" in value else inet_pton(AF_INET, value))
    except (OSError, ValueError):
        way_out = "write it like 10.0.0.5 or fd00::5"
        raise Invalid(f"{what} {value!r} is not an IPv4 or IPv6 address", way_out) from None
    if "%" in value:
        raise Invalid(
            f"{what} {value!r} has a scope, which means something on one host only", "leave out the '%...'"
        )
    return address


def next_hop(value: str, prefix: IPNetwork, what: str) -> IPAddress:
    """Return a next hop that endpoints of `prefix` can use, inside or outside of it. Raises Invalid."""
    hop = ip(value, what)
    if hop.version != prefix.version:
        raise Invalid(
            f"{what} {hop} is not of the family of {prefix}", f"choose an IPv{prefix.version} address"
        )
    if hop.is_multicast or hop.is_unspecified or hop.is_loopback:
        raise Invalid(f"{what} {hop} is not a unicast address", "choose the address of a single machine")
    if hop.version == 6 and hop.is_link_local:
        raise Invalid(f"{what} {hop} is link-local", "leave it out, because routers advertise such addresses")
    return hop


def address(value: str, what: str = "address") -> str:
    """Validate like `ip`, but return text without creating an object, because records hold many addresses."""
    packed(value, what)
    return value


def packed(value: str, what: str = "address") -> bytes:
    """Validate like `ip`, and return the 4 or 16 bytes of the address."""
    try:
        return inet_pton(AF_INET6 if ":" in value else AF_INET, value)
    except (OSError, ValueError):
        return ip(value, what).packed


def route_target(value: str) -> str:
    """A BGP route target in canonical form (RFC 4360, 3.1 and 3.2; RFC 5668): `65000:5000`, `192.0.2.1:7`.

    `*:5000` stands for any AS in an import, and for the cluster's in an export.
    """
    admin, _, number = value.rpartition(":")
    if admin == "*" and re.fullmatch("0|[1-9][0-9]{0,9}", number) and int(number) <= 0xFFFFFFFF:
        return value
    by_address = "." in admin
    if by_address:
        ip(admin, "route target's address")
    most = 0xFFFFFFFF if not by_address and admin.isdecimal() and int(admin) <= 0xFFFF else 0xFFFF
    if (
        not (by_address or (admin.isdecimal() and int(admin) <= 0xFFFFFFFF))
        or not number.isdecimal()
        or int(number) > most
        or value != f"{admin if by_address else int(admin)}:{int(number)}"
    ):
        raise Invalid(
            f"route target {value!r} is not valid", "write it like 65000:5000, 192.0.2.1:7 or *:5000"
        )
    return value


@lru_cache(maxsize=1024)
def prefix(value: str) -> IPNetwork:
    """An IPv4 or IPv6 prefix whose host bits are zero. Records repeat the same few."""
    with suppress(ValueError):
        return ipaddress.ip_network(value)
    try:
        found = ipaddress.ip_network(value, strict=False)
    except ValueError:
        way_out = "write it like 10.0.0.0/24 or fd00::/64"
        raise Invalid(f"prefix {value!r} is not a subnet", way_out) from None
    raise Invalid(f"prefix {value!r} is not a subnet", f"did you mean {found}?")


def canonical_prefix(value: str) -> None:
    """Raise Invalid unless a prefix has the form that records have."""
    if str(prefix(value)) != value:
        raise Invalid(f"prefix {value!r} is not in canonical form", f"write {prefix(value)}")


def pool(first: str, last: str, *, within: IPNetwork) -> tuple[IPAddress, IPAddress]:
    """Return the first and the last address of a pool within a prefix."""
    low, high = ip(first, "pool"), ip(last, "pool")
    if low not in within or high not in within:
        raise Invalid(f"pool {first}-{last} lies outside {within}", "choose addresses inside")
    if int(low) > int(high):
        raise Invalid(f"pool {first}-{last} starts after its end", f"did you mean {last}-{first}?")
    return low, high


def domain(value: str) -> str:
    """A domain name: labels of 1 to 63 letters, digits and '-', 253 characters at most (RFC 1035, 2.3.1)."""
    if len(value) > 253 or not all(_LABEL.match(label) for label in value.split(".")):
        raise Invalid(f"domain {value!r} is not a domain name", "write it like example.com")
    return value


def is_alias(value: str) -> bool:
    """Whether programs can look a name up. Unlike a domain's labels, a container's may end in '-' or '_'."""
    return len(value) <= 253 and _ALIAS.match(value) is not None


def multicast(value: str) -> IPAddress:
    """An IPv4 or IPv6 multicast address, of any scope (RFC 5771; RFC 4291 section 2.7)."""
    group = ip(value, "multicast group")
    if not group.is_multicast:
        raise Invalid(f"multicast group {value!r} is not a multicast address", "use 224.0.0.0/4 or ff00::/8")
    return group
