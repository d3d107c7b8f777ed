"""The rule of a firewall that drops the first packet of a connection. Pure.

This is an estimate, because it knows only the matches of devices, sources, protocols, ports and states. A
rule with another match counts only if it names the packet's port.
Source: iptables-extensions(8), nft(8).
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from plait.net.firewall.listing import Chain, Table

_OUTGOING = {"prerouting": False, "input": False, "output": True, "postrouting": True}
_DEEPEST = 16
"""The kernel allows no more nested jumps."""
_PROTOCOLS = {"6": "tcp", "17": "udp", "47": "gre"}
_VALUES = r"(?P<differs>!= )?(?P<values>\{[^}]*\}|\S+)"
_COMMENT = re.compile(r'(--comment|(?<!-m )\bcomment|\bprefix) ("(\\.|[^"\\])*"|\S+)')
_VERDICT = re.compile(r"(?:^| )(?:(-j|-g|jump|goto) (\S+)|(accept|drop|reject|return)\b).*")
_NO_CONDITION = re.compile(
    r"^-A \S+|-m (udp|tcp|multiport|conntrack|state|comment|addrtype)\b|(?<!! )--dst-type LOCAL"
    r"|\bcounter( packets \d+ bytes \d+)?|\blog( level \w+)?"
)

_Devices = tuple[str | None, str | None]
"""The devices of a packet's arrival and departure: "" for none, None if unknown."""


@dataclass(frozen=True, slots=True)
class Packet:
    """`protocol`: "udp", "tcp" or "gre". `device` and the IP address `source` are None if unknown."""

    protocol: str
    port: int = 0
    device: str | None = None
    source: str | None = None
    version: int = 4


class Drop(NamedTuple):
    """The `rule` (or policy) that drops a packet, its `chain`, and the chain `base` that has the hook."""

    table: Table
    base: Chain
    chain: Chain
    rule: str

    @property
    def is_outgoing(self) -> bool:
        return _OUTGOING.get(self.base.hook, False)


def drops(tables: Iterable[Table], packet: Packet) -> Iterator[Drop]:
    """Yield a drop for each hook's chain that refuses the packet, on ingress or on egress."""
    ways = {False: (packet.device, ""), True: ("", packet.device)}
    return _drops(tables, packet, {hook: ways[is_outgoing] for hook, is_outgoing in _OUTGOING.items()})


def forward_drops(tables: Iterable[Table], packet: Packet, departure: str) -> Iterator[Drop]:
    """Yield a drop for each chain that refuses to forward the packet from its device to `departure`."""
    return _drops(tables, packet, {"forward": (packet.device, departure)})


def _drops(tables: Iterable[Table], packet: Packet, hooks: Mapping[str, _Devices]) -> Iterator[Drop]:
    for table in (each for each in tables if packet.version in each.versions):
        for base in (each for each in table.chains.values() if each.hook in hooks):
            decided = _decide(table, base, packet, devices=hooks[base.hook])
            if decided is None and base.default_drop:
                yield Drop(table, base, base, base.default_drop)
            elif decided is not None and decided.verdict != "accept":
                yield Drop(table, base, decided.chain, decided.rule)


class _Decision(NamedTuple):
    verdict: str
    chain: Chain
    rule: str


def _decide(
    table: Table, chain: Chain, packet: Packet, *, devices: _Devices, depth: int = 0
) -> _Decision | None:
    """Return the rule that accepts, drops or rejects the packet; None if the chain returns it."""
    for rule in chain.rules if depth < _DEEPEST else ():
        text = _COMMENT.sub("", rule)
        found = _VERDICT.search(text)
        if found is None or not _applies(text[: found.start()], packet, devices=devices):
            continue
        target = found[2] or found[3]
        if found[1] and target in table.chains:
            inner = _decide(table, table.chains[target], packet, devices=devices, depth=depth + 1)
            if inner is not None or found[1] in ("-g", "goto"):
                return inner
        elif target.lower() == "return":
            return None
        elif target.lower() in ("accept", "drop", "reject"):
            return _Decision(target.lower(), chain, rule)
    return None


def _applies(conditions: str, packet: Packet, *, devices: _Devices) -> bool:
    arrival, departure = devices
    tests: tuple[tuple[str, str, Callable[[str], bool | None]], ...] = (
        ("-i", "(?:meta )?iif(?:name)?", lambda value: _is_device(arrival, value)),
        ("-o", "(?:meta )?oif(?:name)?", lambda value: _is_device(departure, value)),
        ("-s", "ip6? saddr", lambda value: _has_address(value, packet.source)),
        (
            "-p",
            "(?:meta l4proto|ip protocol|ip6 nexthdr)",
            lambda value: _PROTOCOLS.get(value, value) == packet.protocol,
        ),
        ("--(?:ct)?state", "ct state", lambda value: value.lower() == "new"),
        ("--dports?", f"(?:th|{packet.protocol}) dport", lambda value: _has_port(value, packet.port)),
    )
    results: list[bool | None] = []
    names_port = False
    for flag, expression, test in tests:
        for pattern in (rf"(?<!\S)(?P<differs>! )?{flag} (?P<values>\S+)", rf"(?<!\S){expression} {_VALUES}"):
            if found := re.search(pattern, conditions):
                results.append(_result(found, test))
                names_port = "dport" in flag and bool(results[-1]) and not found["differs"]
                conditions = conditions.replace(found[0], "", 1)
    is_known = None not in results and not _NO_CONDITION.sub("", conditions).strip()
    return False not in results and (is_known or names_port)


def _result(found: re.Match[str], test: Callable[[str], bool | None]) -> bool | None:
    """Return whether a condition with a list of values holds; None if that is unknown."""
    values = re.findall(r'[^\s,{}"]+', found["values"])
    results = [None if each == "vmap" or each.startswith("@") else test(each) for each in values]
    if True not in results and None in results:
        return None
    return (True in results) != bool(found["differs"])


def _is_device(device: str | None, pattern: str) -> bool | None:
    return None if device is None else fnmatchcase(device, pattern.replace("+", "*"))


def _has_address(prefix: str, address: str | None) -> bool | None:
    try:
        return None if address is None else ip_address(address) in ip_network(prefix)
    except ValueError:
        return None


def _has_port(ports: str, port: int) -> bool | None:
    found = re.fullmatch(r"([0-9]{1,5})(?:[:-]([0-9]{1,5}))?", ports)
    return None if found is None else int(found[1]) <= port <= int(found[2] or found[1])
