"""The operator's rules in DOCKER-USER that would close a container on a bridge, and miss it in Plait. Pure.

This is an estimate from each rule's addresses, devices and ports. Source: iptables-extensions(8).
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_network

from plait.model.routing.host_uplink import DEVICE
from plait.model.routing.topology import Span, span
from plait.net.firewall.listing import Chain, Table
from plait.net.firewall.matches import Packet

CHAIN = "DOCKER-USER"
_FIRST_POOLS = "172.18.0.0/15"
"""The subnets of Docker's first two networks. A rule for both is meant for all containers."""
_INTO_BRIDGE = re.compile(r"-A \S+ -o ([\w.-]+) -j DOCKER|filter-forward-in__([\w.-]+)")
"""Docker's rule for a bridge in iptables, or its chain in nftables."""
_QUOTED = re.compile(r'"(\\.|[^"\\])*"')


def closing_rules(tables: Iterable[Table], prefix: str) -> list[str]:
    """Return the rules of the chain, and of the chains that it jumps to, that may drop a packet.

    Of an address list, these are its ends, and the rules for `prefix` or for Docker's subnets.
    """
    packets = [Packet(source=address, destination=address) for address in (None, prefix, _FIRST_POOLS)]

    def rules_of(chain: Chain) -> list[str]:
        numbers = {number for packet in packets for number, _ in chain.index.candidates(packet)}
        return [chain.rules[number] for number in sorted(numbers)]

    found = []
    for table in (each for each in tables if CHAIN in each.chains):
        reached = [CHAIN]
        for rule in (rule for name in reached for rule in rules_of(table.chains[name])):
            for target in _values(rule, "-[jg]"):
                if target in table.chains and target not in reached:
                    reached.append(target)
                if target in ("DROP", "REJECT", *table.chains):
                    found.append(rule)
    return found


def bridges(tables: Iterable[Table]) -> frozenset[str]:
    """Return the bridges that Docker has rules for. Their names may be the operator's choice."""
    texts = (
        text for table in tables for chain in table.chains.values() for text in (chain.name, *chain.rules)
    )
    return frozenset(found[1] or found[2] for text in texts if (found := _INTO_BRIDGE.fullmatch(text)))


def missing_translated(rules: Sequence[str], prefix: str, ports: Collection[int]) -> Iterator[str]:
    """Yield the rules for a subnet or for its containers' own `ports`, which the switch's NAT hides."""
    for rule in rules:
        ranges = re.findall(r"([0-9]{1,5})(?::([0-9]{1,5}))?", " ".join(_values(rule, "--dports?")))
        names_port = any(int(first) <= port <= int(last or first) for first, last in ranges for port in ports)
        if names_port or any(map(span(prefix).overlaps, _prefixes(rule))):
            yield rule


def only_for_bridges(rules: Sequence[str], prefix: str, former: Collection[str] = ()) -> Iterator[str]:
    """Yield the rules for all of Docker's subnets or bridges, unless another one names this subnet.

    `former`: the bridges that have carried the egress of Plait's containers on this host.
    """
    own = span(prefix)
    if own.version == 6 or any(
        DEVICE in _values(rule, "-[io]") or any(each.covers(own) for each in _prefixes(rule))
        for rule in rules
    ):
        return
    for rule in rules:
        is_for_pools = any(each.covers(span(_FIRST_POOLS)) for each in _prefixes(rule))
        if is_for_pools or not {"br-+", "br+", *former}.isdisjoint(_values(rule, "-[io]")):
            yield rule


def _values(rule: str, flag: str) -> list[str]:
    """Return the values of a flag where it is not negated."""
    return re.findall(rf"(?<!!) {flag} (\S+)", _QUOTED.sub("", rule))


def _prefixes(rule: str) -> Iterator[Span]:
    for text in _values(rule, "(?:-[sd]|--ctorigsrc|--ctreplsrc)"):
        with suppress(ValueError):
            yield span(str(ip_network(text, strict=False)))
