"""Parsers for values as operators write them: in any case, with spaces, or as other tools print them.

Commands, files, labels and plugins all use these parsers.

Rule 1: a parser returns the canonical form or raises `Invalid` with the remedy; records hold canonical forms
only (`checks.py`).
Rule 2: a spelling with two meanings is refused, and the message names both.
"""

import ipaddress
import re
from collections.abc import Collection, Iterable, Sequence
from decimal import Decimal
from enum import StrEnum
from fractions import Fraction
from typing import NamedTuple, TypeVar

from plait.model import checks
from plait.model.checks import Invalid, IPAddress, IPNetwork
from plait.model.networks.qos import MAX_DSCP
from plait.model.security.policy import Protocol

Choice = TypeVar("Choice", bound=StrEnum)


_SYNONYMS = {"drop": "deny", "accept": "allow", "in": "ingress", "out": "egress"}
"""Keywords that other firewalls use."""


def usual_word(text: str, among: Collection[str]) -> str:
    """Return the keyword in `among` that `text` is a synonym of, or else the text."""
    word = _SYNONYMS.get(text.strip().lower())
    return word if word is not None and word in among else text


def choice(kind: type[Choice], text: str, what: str) -> Choice:
    """A member of `kind` by its value or a synonym, in any case."""
    try:
        return kind(usual_word(text, list(kind)).strip().lower())
    except ValueError:
        raise Invalid(f"{what} {text!r} is unknown", f"choose {_one_of(kind)}") from None


# -- addresses


def address(text: str, what: str = "address") -> IPAddress:
    """An address; brackets, and the prefix length that `ip address` prints, are left out."""
    bare, slash, length = text.strip().partition("/")
    found = checks.ip(bare.removeprefix("[").removesuffix("]"), what)
    if slash and not (_is_number(length) and int(length) <= found.max_prefixlen):
        raise Invalid(f"{what} {text!r} has no prefix length after its '/'", f"write it like {found}")
    return found


_SUBNET_LENGTHS = {4: 24, 6: 64}


def subnet(text: str) -> IPNetwork:
    """Return the prefix of a new subnet. An address without a length is refused."""
    text = text.strip()
    prefix = checks.prefix(text)
    if "/" not in text:
        likely = ipaddress.ip_network((text, _SUBNET_LENGTHS[prefix.version]), strict=False)
        raise Invalid(f"subnet {text!r} has no prefix length", f"did you mean {likely}?")
    return prefix


def destination(text: str, next_hops: Sequence[str]) -> IPNetwork:
    """Return the prefix of a route. `default` is all addresses of the IP version of its next hops."""
    if text.strip().lower() != "default":
        return checks.prefix(text.strip())
    if not next_hops:
        raise Invalid(f"route {text!r} may be of IPv4 or of IPv6", "write 0.0.0.0/0 or ::/0")
    return checks.prefix("::/0" if ":" in next_hops[0] else "0.0.0.0/0")


def domain(text: str) -> str:
    """Return a domain name without the final dot that zone files have."""
    return checks.domain(text.strip().removesuffix("."))


def alias(text: str) -> str:
    """Return a port's alias, which is a domain name or a container's name."""
    return text if checks.is_alias(text) else domain(text)


# -- protocols and their ports


class KnownProtocol(NamedTuple):
    """A protocol, and the IP version that its name implies (None: both)."""

    protocol: Protocol
    family: int | None = None


_PROTOCOLS = {
    "all": KnownProtocol(Protocol.ANY),
    "ip": KnownProtocol(Protocol.ANY),
    "ipencap": KnownProtocol(Protocol("ipip")),
    "1": KnownProtocol(Protocol.ICMP, 4),
    **dict.fromkeys(("icmpv4", "icmp4"), KnownProtocol(Protocol.ICMP, 4)),
    **dict.fromkeys(("58", "icmpv6", "icmp6", "ipv6-icmp"), KnownProtocol(Protocol.ICMP, 6)),
}


def protocol(text: str, among: Iterable[Protocol] | None = None) -> KnownProtocol:
    """Parse a protocol's name or IANA number: `TCP`, `6`, `icmpv6`, `gre`. `among` None allows all."""
    name = text.strip().lower()
    try:
        known = _PROTOCOLS.get(name) or KnownProtocol(Protocol(name))
    except ValueError:
        known = None
    if known is None or (among is not None and known.protocol not in among):
        choices = (*Protocol, "a number up to 255") if among is None else among
        raise Invalid(f"protocol {text!r} is unknown", f"choose {_one_of(choices)}")
    return known


def port_range(text: str) -> tuple[int, int]:
    """One port or a closed range: `80`, `80-90`, or `80:90` as iptables writes it."""
    found = re.fullmatch(r"\s*([0-9]{1,5})(?:\s*[-:]\s*([0-9]{1,5}))?\s*", text, re.ASCII)
    if found is None:
        raise Invalid(f"ports {text!r} can't be read", "write them like 80 or 80-90")
    first, last = found.groups()
    return int(first), int(last or first)


class Packets(NamedTuple):
    """The protocol of one rule, and its destination ports (None: all)."""

    known: KnownProtocol
    ports: tuple[int, int] | None


def packets(protocols: str | None, ports: str | None, *, of_domain: bool = False) -> list[Packets]:
    """Return each combination of two lists with commas, like `tcp,udp` and `53,8000-8080`.

    Ports with a protocol of their own, like `53/udp`, are of that protocol alone. Other ports `of_domain`
    are TCP's unless a protocol is named, as in a URL.
    """
    named = [] if protocols is None else [protocol(each) for each in protocols.split(",")]
    usual = named or [KnownProtocol(Protocol.TCP if of_domain and ports is not None else Protocol.ANY)]
    if ports is None:
        return list(dict.fromkeys(Packets(each, None) for each in usual))
    found: list[Packets] = []
    for item in ports.split(","):
        numbers, slash, name = item.partition("/")
        own = [protocol(name, [each for each in Protocol if each.has_ports])] if slash else usual
        if named and own[0] not in named:
            raise Invalid(f"port {item.strip()} is not of protocol {protocols}", "leave the protocol out")
        found += (Packets(each, port_range(numbers)) for each in own)
    if unused := [each.protocol for each in named if all(one.known != each for one in found)]:
        raise Invalid(f"protocol {unused[0]} has none of the ports {ports}", "leave the protocol out")
    return list(dict.fromkeys(found))


def rule_ports(text: str) -> list[Packets]:
    """Return the ports of a rule. `80:90` is refused: iptables reads a range, and Docker a mapping."""
    listed = packets(None, text)
    for item in text.split(","):
        first, last = port_range(item.partition("/")[0])
        if ":" in item and first != last:
            raise range_or_mapping(first, last)
    return listed


def range_or_mapping(first: int, last: int) -> Invalid:
    """Return the error for two ports with a colon between them, with both readings."""
    low, high = sorted((first, last))
    return Invalid(
        f"ports '{first}:{last}' may be a range of {high - low + 1:,} ports or a mapping",
        f"write {low}-{high} for the range, or {last} for the port that {first} is mapped to",
    )


_ICMP = {
    "echo-request": (8, 128),
    "echo-reply": (0, 129),
    "destination-unreachable": (3, 1),
    "time-exceeded": (11, 3),
    "parameter-problem": (12, 4),
    "redirect": (5, 137),
    "router-solicitation": (10, 133),
    "router-advertisement": (9, 134),
    "timestamp-request": (13, None),
    "timestamp-reply": (14, None),
    "packet-too-big": (None, 2),
    "neighbour-solicitation": (None, 135),
    "neighbour-advertisement": (None, 136),
}
"""Types of ICMP and of ICMPv6 by the names that iptables and nft have for them (IANA's registries)."""
_ICMP |= {
    "ping": _ICMP["echo-request"],
    "pong": _ICMP["echo-reply"],
    "neighbor-solicitation": _ICMP["neighbour-solicitation"],
    "neighbor-advertisement": _ICMP["neighbour-advertisement"],
}


def icmp_type(text: str, family: int | None) -> int:
    """A type of ICMP, or of ICMPv6 for `family` 6: its number, or its name."""
    name = _icmp_name(text)
    if _is_number(name) and len(name) <= 3:
        return int(name)
    if name not in _ICMP:
        raise Invalid(f"ICMP type {text!r} is unknown", "write its number, or a name like echo-request")
    of_v4, of_v6 = _ICMP[name]
    if family is None and of_v4 is not None and of_v6 is not None:
        raise Invalid(f"ICMP type {text!r} is {of_v4} in IPv4 and {of_v6} in IPv6", "choose --family 4 or 6")
    found = of_v6 if family == 6 else of_v4
    if found is None:
        raise Invalid(f"ICMP type {text!r} does not exist in IPv{family or 4}", "choose the other family")
    return found


class IcmpType(NamedTuple):
    """A type of ICMP, and the IP version that it is of (None: not known).

    `v6_number`: of a name that both ICMPs have, the type of ICMPv6; then `number` is that of IPv4.
    """

    number: int
    family: int | None
    v6_number: int | None = None


def icmp(text: str, family: int | None) -> IcmpType:
    """As `icmp_type`; without a family, a name means the message in every IP version that has it."""
    of_v4, of_v6 = _ICMP.get(_icmp_name(text), (None, None))
    if family is None and of_v4 is not None and of_v6 is not None:
        return IcmpType(of_v4, 4, of_v6)
    if family is None and (of_v4, of_v6) != (None, None):
        family = 4 if of_v6 is None else 6
    return IcmpType(icmp_type(text, family), family)


def icmp_text(of: IcmpType) -> str:
    """Return the text that `icmp` parses: the name of a type of both ICMPs, or else the number."""
    names = (name for name, types in _ICMP.items() if of.v6_number and types == (of.number, of.v6_number))
    return next(names, str(of.number))


def _icmp_name(text: str) -> str:
    return text.strip().lower().replace("_", "-")


# -- rates, marks and times

_UNITS = {"kbit": 1, "mbit": 1000, "gbit": 1_000_000}
_RATE = re.compile(r"\s*([0-9]{1,10}(?:\.[0-9]{1,6})?)\s*([kmg])(bit|b|)(?:/s|ps)?\s*", re.IGNORECASE)
_LIKE = "write it like 500kbit, 10mbit or 1.5gbit, with a burst like 10mbit/2mbit"


def rate(text: str) -> tuple[int, int | None]:
    """`RATE[/BURST]`, like `10mbit/2mbit` or `100 Mbit/s`: kbit/s and kbit (of 1,000 bit).

    None: a burst that suits the rate.
    """
    parts = re.split(r"/(?!s\b)", text, maxsplit=1, flags=re.IGNORECASE)
    return _kbit(parts[0], text), _kbit(parts[1], text) if len(parts) > 1 else None


def _kbit(text: str, whole: str) -> int:
    found = _RATE.fullmatch(text)
    if found is None:
        raise Invalid(f"rate {whole!r} can't be read", _LIKE)
    number, prefix, unit = found.groups()
    name = f"{prefix.lower()}bit"
    if unit.lower() != "bit":
        # "mbps" means bytes to tc(8), but bits to iperf3 and most people.
        raise Invalid(
            f"rate {whole!r} may mean bits or bytes",
            f"write {number}{name}, or {Decimal(number) * 8:f}{name}",
        )
    kbit = Decimal(number) * _UNITS[name]
    if kbit != kbit.to_integral_value() or kbit < 1:
        raise Invalid(f"rate {whole!r} is not a whole number of kbit", _LIKE)
    return int(kbit)


def rate_text(kbit: int) -> str:
    """Return the text that `rate` parses, with the largest unit that gives a whole number."""
    unit, size = next(
        (name, size) for name, size in reversed(_UNITS.items()) if kbit % size == 0 or size == 1
    )
    return f"{kbit // size}{unit}"


_DSCP = {"ef": 46, "va": 44, "le": 1, **{f"cs{each}": 8 * each for each in range(8)}}
_DSCP |= {f"af{group}{drop}": 8 * group + 2 * drop for group in range(1, 5) for drop in range(1, 4)}
"""RFC 2474 (CS), RFC 2597 (AF), RFC 3246 (EF), RFC 5865 (VA), RFC 8622 (LE)."""


def dscp(text: str) -> int:
    """A number (0 to 63), or a name like `ef`, `af41`, `cs1`."""
    mark = text.strip().lower()
    if mark in _DSCP:
        return _DSCP[mark]
    if not _is_number(mark) or int(mark) > MAX_DSCP:
        raise Invalid(
            f"DSCP {text!r} is not valid", f"choose 0 to {MAX_DSCP}, or a name like ef, af41 or cs1"
        )
    return int(mark)


_UNITS_S = {
    "ns": Fraction(1, 10**9),
    **dict.fromkeys(("us", "\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s"), Fraction(1, 10**6)),
    "ms": Fraction(1, 1000),
    "s": Fraction(1),
    **dict.fromkeys(("min", "m"), Fraction(60)),
    "h": Fraction(3600),
    "d": Fraction(86400),
}
_AMOUNT = r"(\d{1,19}(?:\.\d{0,19})?|\.\d{1,19})\s*"
_UNIT = f"({'|'.join(_UNITS_S)})"


def is_duration(text: str) -> bool:
    """Whether a text is a duration with units. Where a moment is valid, too, a bare number is no duration."""
    return re.fullmatch(rf"\+?(?:{_AMOUNT}{_UNIT}\s*)+", text.strip().lower()) is not None


def exact_seconds(text: str) -> Fraction:
    """A duration: `90`, `1.5`, `500ms`, `90min`, `1d`, `1h 30m`, and Go's time.ParseDuration without `-`."""
    if not (is_duration(text) or re.fullmatch(_AMOUNT, text.strip())):
        raise Invalid(f"time {text!r} can't be read", "write seconds, or like 500ms, 5s, 2m, 1h or 1d")
    parts = re.findall(f"{_AMOUNT}{_UNIT}?", text.lower())
    return Fraction(sum(Fraction(amount) * _UNITS_S[unit or "s"] for amount, unit in parts))


def seconds(text: str) -> float:
    """A duration whose milliseconds fit into the 64 bits of a record's field."""
    if (time_s := exact_seconds(text)) * 1000 >= 1 << 63:
        raise Invalid(f"time {text!r} is too long", "choose a shorter one")
    return float(time_s)


def seconds_text(time_s: float) -> str:
    """Return a duration for a message, like "31d"."""
    time_ms = round(time_s * 1000)
    return duration_text(time_ms) if time_ms else f"{time_s:g} s"


def rounded_time_text(time_s: float) -> str:
    """Return a measured time for a message, like "3 hours" or "3,680 days"."""
    units = ("day", 86400), ("hour", 3600), ("minute", 60)
    unit, unit_s = next((unit for unit in units if round(time_s) >= unit[1]), ("second", 1))
    count = round(time_s / unit_s)
    return f"{count:,} {unit}{'' if count == 1 else 's'}"


def duration_text(time_ms: int) -> str:
    """Return a time in the largest unit that gives a whole number."""
    time_s = Fraction(time_ms) / 1000
    unit = next(unit for unit in ("d", "h", "m", "s", "ms") if time_s % _UNITS_S[unit] == 0)
    return f"{time_s // _UNITS_S[unit]}{unit}"


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit()


def _one_of(choices: Iterable[str]) -> str:
    *most, last = map(str, choices)
    return f"{', '.join(most)} or {last}" if most else last
