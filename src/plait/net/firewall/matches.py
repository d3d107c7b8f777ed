"""One rule of iptables or nftables: whether a packet meets its conditions, and its verdict. Pure.

A condition holds, fails, or is open. It is open if the packet lacks that detail, or if this module does not
know the match. Source: iptables-extensions(8), nft(8).
"""

import re
from collections.abc import Callable, Iterator
from dataclasses import KW_ONLY, dataclass
from fnmatch import fnmatchcase
from ipaddress import ip_network
from itertools import takewhile
from typing import NamedTuple

from plait.model.recent import memo

ACCEPT, DROP, RETURN, JUMP, GOTO = "accept", "drop", "return", "jump", "goto"
UNKNOWN = "unknown"
"""The verdict of a queue or of a named map, which no listing shows."""


class Unnamed(NamedTuple):
    """An address in a prefix. Only a rule for the whole prefix matches it."""

    prefix: str


STRANGER = {4: Unnamed("0.0.0.0/0"), 6: Unnamed("2000::/3")}
"""A machine on the internet that no rule names."""


@dataclass(frozen=True, slots=True)
class Packet:
    """A packet, or all that differ only in the details that are None.

    `protocol`: "udp", "tcp" or "gre". `device` and `departure`: where it arrives and leaves; "" for the host
    itself. An address may be a prefix. `original_port`: its `port` before DNAT. `states`: the connection
    tracker's words for it.
    """

    protocol: str | None = None
    port: int | None = None
    device: str | None = None
    source: str | Unnamed | None = None
    version: int | None = 4
    _: KW_ONLY
    departure: str | None = None
    destination: str | Unnamed | None = None
    original_port: int | None = None
    states: frozenset[str] | None = frozenset({"new", "original"})


class Condition(NamedTuple):
    """An open condition. `is_likely`: it is a rate limit, or its rule is meant for the packet's port.

    `is_selective`: it may hold for only a few clients, as a set of sources or an exceeded limit does.
    """

    text: str
    is_likely: bool = False
    is_selective: bool = False


class Outcome(NamedTuple):
    """A rule's verdict if all `conditions` hold. `target`: the chain of a jump."""

    verdict: str
    target: str
    conditions: frozenset[Condition]
    names_port: bool = False


def outcomes(rule: str, packet: Packet) -> Iterator[Outcome]:
    """Yield the verdicts that a rule may give the packet; a verdict map has several."""
    for verdict, target, matches in _parse(rule):
        results = list(
            takewhile(lambda each: each[1] is not False, ((one, one.holds(packet)) for one in matches))
        )
        if len(results) == len(matches):
            names_port = any(result and match.is_for_port for match, result in results)
            still_open = (match.condition(names_port) for match, result in results if result is None)
            yield Outcome(verdict, target, frozenset(still_open), names_port)


def targets(rule: str) -> list[str]:
    """Return the chains that a rule may continue with."""
    return [target for _, target, _ in _parse(rule) if target]


def unread_conditions(rule: str) -> list[str]:
    """Return the parts of a rule that this module does not know; all of a rule without a verdict."""
    if not (branches := _parse(rule)):
        return [without_comments(rule)]
    return [match.text for *_, matches in branches for match in matches if match.test is None]


def without_comments(rule: str) -> str:
    """Return a rule without its comment and its prefix for the log, which may have any text."""
    return _COMMENT.sub("", rule) if "comment" in rule or "prefix" in rule else rule


# -- conditions

_Test = Callable[[Packet, str], bool | None]
_PROTOCOLS = {"1": "icmp", "6": "tcp", "17": "udp", "47": "gre", "58": "ipv6-icmp", "icmpv6": "ipv6-icmp"}
_STATES = {"new", "established", "related", "invalid", "untracked", "dnat", "original", "reply"}


def _is_device(device: str | None, pattern: str) -> bool | None:
    return None if device is None else fnmatchcase(device, pattern.replace("+", "*"))


def _has_address(address: str | Unnamed | None, text: str) -> bool | None:
    try:
        first, _, last = text.partition("-")
        low, high = ip_network(first, strict=False)[0], ip_network(last or first, strict=False)[-1]
    except ValueError:
        return None
    if address is None:
        return None
    own = ip_network(address.prefix if isinstance(address, Unnamed) else address)
    if own.version != low.version or int(high) < int(own[0]) or int(own[-1]) < int(low):
        return False
    if int(low) <= int(own[0]) and int(own[-1]) <= int(high):
        return True
    return False if isinstance(address, Unnamed) else None


def _has_port(port: int | None, ports: str) -> bool | None:
    found = re.fullmatch(r"([0-9]{1,5})(?:[:-]([0-9]{1,5}))?", ports)
    return None if found is None or port is None else int(found[1]) <= port <= int(found[2] or found[1])


def _is_protocol(packet: Packet, name: str) -> bool | None:
    return None if packet.protocol is None else _PROTOCOLS.get(name, name) == packet.protocol


def _is_version(packet: Packet, name: str) -> bool | None:
    return None if packet.version is None else name == f"ipv{packet.version}"


def _has_state(packet: Packet, name: str) -> bool | None:
    return None if packet.states is None or name.lower() not in _STATES else name.lower() in packet.states


def _is_port(packet: Packet, ports: str) -> bool | None:
    return _has_port(packet.port, ports)


def _is_original_port(packet: Packet, ports: str) -> bool | None:
    return _has_port(packet.original_port, ports)


_MATCHES: tuple[tuple[str, str, _Test], ...] = (
    ("-i", "(?:meta )?iif(?:name)?", lambda packet, value: _is_device(packet.device, value)),
    ("-o", "(?:meta )?oif(?:name)?", lambda packet, value: _is_device(packet.departure, value)),
    ("-s", "ip6? saddr", lambda packet, value: _has_address(packet.source, value)),
    ("-d", "ip6? daddr", lambda packet, value: _has_address(packet.destination, value)),
    ("-p", "meta l4proto|ip protocol|ip6 nexthdr|ct (?:original )?protocol", _is_protocol),
    ("--(?:ct)?state|--ctdir", "ct (?:state|status|direction)", _has_state),
    ("--dports?", "(?:th|tcp|udp) dport", _is_port),
    ("--ctorigdstport", "ct original proto-dst", _is_original_port),
    ("(?!)", "meta nfproto", _is_version),
)
"""Each match as iptables and nft list it, and its test for one value."""
_PATTERNS = [
    (re.compile(pattern), test)
    for flag, expression, test in _MATCHES
    for pattern in (
        rf"(?<!\S)(?P<differs>! )?(?:{flag}) (?P<values>\S+)",
        rf"(?<!\S)(?<!original )(?<!reply )(?:{expression}) (?P<differs>!= )?(?P<values>\{{[^}}]*\}}|\S+)",
    )
]
_OF_PROTOCOL = re.compile(r"(?<!\S)(tcp|udp|icmp|icmpv6|sctp|esp) (?:[ds]port|flags|type|spi)\b")
_OF_VERSION = re.compile(r"(?<!\S)ip(6?) \w")

_OF_SOURCE = re.compile(r"-s |ip6? saddr ")
_OF_MOST_CLIENTS = re.compile(
    r"-m set ! --match-set \S+ src|-m iprange ! --src-range \S+|--tcp-flags \S+ SYN|tcp flags syn( / \S+)?"
)
_WITHIN_LIMIT = re.compile(
    r"-m \w*limit --(limit|\w+-upto) \S+( --\w*limit-\S+( \w\S*)?)*"
    r"|limit rate [0-9]\S*( burst \d+ \w+)?|ct count \d+"
)


class _Match(NamedTuple):
    text: str
    test: _Test | None = None
    values: tuple[str, ...] = ()
    differs: bool = False

    @property
    def is_for_port(self) -> bool:
        return self.test in (_is_port, _is_original_port) and not self.differs

    def condition(self, names_port: bool) -> Condition:
        """Return the match as an open condition of a rule."""
        if self.test is None:
            is_selective = not _OF_MOST_CLIENTS.fullmatch(self.text)
        else:
            is_selective = not self.differs and ("@" in self.text or bool(_OF_SOURCE.match(self.text)))
        return Condition(self.text, names_port or bool(_WITHIN_LIMIT.fullmatch(self.text)), is_selective)

    def holds(self, packet: Packet) -> bool | None:
        if self.test is None:
            return None
        results = [None if value.startswith("@") else self.test(packet, value) for value in self.values]
        if True not in results and None in results:
            return None
        return (True in results) != self.differs


def _matches(text: str) -> Iterator[_Match]:
    # In nft, a field of a header implies that header.
    for name in _OF_PROTOCOL.findall(text):
        yield _Match(f"meta l4proto {name}", _is_protocol, (name,))
    for six in _OF_VERSION.findall(text):
        yield _Match(f"meta nfproto ipv{six or 4}", _is_version, (f"ipv{six or 4}",))
    # A concatenation, a mask or a comparison would be misread as a list of values.
    for pattern, test in () if re.search(r" [.&!<>] (?!-)| [<>]= ", text) else _PATTERNS:
        for found in pattern.finditer(text):
            values = tuple(re.findall(r'[^\s,{}"]+', found["values"]))
            yield _Match(found[0], test, values, bool(found["differs"]))
        text = pattern.sub("", text)
    if rest := " ".join(text.split()):
        yield _Match(rest)


# -- verdicts

_COMMENT = re.compile(r'(--comment|(?<!-m )\bcomment|\bprefix) ("(\\.|[^"\\])*"|\S+)')
_NO_CONDITION = re.compile(
    r"^-A \S+|-m (udp|tcp|multiport|conntrack|state|comment|addrtype)\b|(?<!! )--dst-type LOCAL"
    r"|(?<!\S)(counter( packets \d+ bytes \d+| name \S+)?|log( +(level|group|flags) \w+)*)(?!\S)"
)
_OF_IPTABLES = re.compile(r"(?<!\S)-(?:j|g) \S+")
_OF_NFT = re.compile(r"(?<!\S)(?:(?:jump|goto) \S+|(?:accept|drop|reject|return|queue|xt target)(?!\S))")
_MAP = re.compile(r"(?<!\S)vmap (?:\{(?P<elements>[^}]*)\}|@)")
_VERDICTS = {"accept": ACCEPT, "drop": DROP, "reject": DROP, "return": RETURN}
_UNLISTED = ("queue", "nfqueue", "xt")


@memo(4096)
def _parse(rule: str) -> tuple[tuple[str, str, tuple[_Match, ...]], ...]:
    """Return each verdict of a rule, with its target and its conditions."""
    text = _NO_CONDITION.sub("", without_comments(rule))
    branches = [text]
    if vmap := _MAP.search(text):
        # A named map has an unknown verdict for unknown keys.
        elements = (vmap["elements"] or "@ : queue").split(", ")
        branches = [text[: vmap.start()] + element.replace(" : ", " ") for element in elements]
    pattern = _OF_IPTABLES if rule.startswith("-A ") else _OF_NFT
    found = filter(None, (pattern.search(" ".join(branch.split())) for branch in branches))
    return tuple((*_verdict(each[0]), tuple(_matches(each.string[: each.start()]))) for each in found)


def _verdict(text: str) -> tuple[str, str]:
    """A target of iptables that is no verdict, such as LOG, counts as a jump to a chain that is missing."""
    first, _, target = text.partition(" ")
    name = (target if first == "-j" else first).lower()
    if name in _VERDICTS and (first != "-j" or target.isupper()):
        return _VERDICTS[name], ""
    if name in _UNLISTED:
        return UNKNOWN, ""
    return (GOTO if first in ("-g", "goto") else JUMP), target
