"""The rules that would decide differently about a network after its move from a bridge to Plait. Pure.

A move changes a network's device, and usually its subnet. So each kind of connection is judged twice. The two
judgements have the same open conditions, such as ports and clients, which are tried in pairs.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import product
from typing import NamedTuple

from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.model.routing.host_uplink import DEVICE, version_of
from plait.net.firewall.closures import TRANSLATED
from plait.net.firewall.forward_rules import egress, operators_part
from plait.net.firewall.listing import Chain, Table
from plait.net.firewall.matches import ACCEPT, DROP, Packet, Unnamed
from plait.net.firewall.rules import Conditions, Decision, decisions, estimate, first, likeliest

_OF_PLAIT = re.compile(rf'(-[io]|[io]ifname) "?{DEVICE}|.*{re.escape(LINK_LOCAL_V4)}')
"""The conditions that no other machine meets: Plait's link as the other end, and its resolver."""
_TRANSLATION = re.compile(
    r"(?<!\S)(?:(-j )(?:MASQUERADE|SNAT)|masquerade|snat (?:ip6? )?(?:prefix )?to)(?!\S).*"
)
_TRANSLATING = Chain("(translation)", rules=["accept"])


class Subnet(NamedTuple):
    """A subnet on a `bridge`, and its addresses `after` the move: itself, or the pool of its successor.

    `device`: the one by which the host sees it afterwards.
    """

    bridge: str
    prefix: str
    after: str | Unnamed
    is_internal: bool = False
    device: str = DEVICE


class Difference(NamedTuple):
    """A `rule` that decides only before the move, or only after it.

    `opens`: the move may admit a connection that is refused today. Otherwise it only refuses more.
    `is_for_device`: the network's present subnet would not help.
    """

    rule: str
    is_before: bool
    opens: bool
    is_for_device: bool = False


def compared_packets(subnet: Subnet) -> list[tuple[str, list[Packet]]]:
    """Return the hook and the first packets of connections to the host, to others, and from others.

    The packets are those before the move, after it, and after it but with the former subnet.
    """
    version = version_of(subnet.prefix)
    sides = (subnet.bridge, subnet.prefix), (subnet.device, subnet.after), (subnet.device, subnet.prefix)
    out = [Packet(device=device, source=at, version=version) for device, at in sides]
    into = [
        Packet(version=version, departure=device, destination=at, states=TRANSLATED) for device, at in sides
    ]
    return [("input", [replace(packet, departure="") for packet in out]), ("forward", out), ("forward", into)]


def differences(tables: Iterable[Table], subnet: Subnet) -> Iterator[Difference]:
    """Yield the differences of each chain, for each kind of `compared_packets`."""
    version = version_of(subnet.prefix)
    kinds = compared_packets(subnet)[: 1 if subnet.is_internal else None]
    for table in (each for each in tables if version in each.versions and not each.is_of_docker):
        for base, packets in ((base, packets) for hook, packets in kinds for base in table.at(hook)):
            before, after, with_subnet = (_of_operator(table, base, each) for each in packets)
            found = _compare(before, after)
            remaining = found if with_subnet == after else _compare(before, with_subnet)
            if found and remaining and remaining[0].opens == found[0].opens:
                yield from (difference._replace(is_for_device=True) for difference in remaining)
                found = [
                    difference for difference in found if difference.opens and difference not in remaining
                ]
            yield from found


def later_refusals(table: Table, subnet: Subnet) -> Iterator[Decision]:
    """Yield today's refusals that `differences` misses, because no first packet meets them."""
    for hook, (packet, *_) in compared_packets(subnet):
        lasting = frozenset(packet.states or ()) - {"new"}
        later = [lasting | {state} for state in ("established", "related", "invalid")]
        for base in table.at(hook):
            compared = {decision.position for decision in _of_operator(table, base, packet)}
            for states in (*later, frozenset({"established", "reply"})):
                for decision in _of_operator(table, base, replace(packet, states=states)):
                    if decision.verdict != ACCEPT and decision.position not in compared:
                        yield decision


def has_dockers_rules(tables: Iterable[Table], version: int | None, bridge: str = "") -> bool:
    """Whether Docker keeps rules for an IP version. Its chains may be old, so they must name `bridge`."""
    for table in (table for table in tables if version in table.versions):
        rules = (rule for chain in table.chains.values() for rule in chain.rules)
        if table.is_of_docker or (
            "DOCKER" in table.chains and (not bridge or any(bridge in rule for rule in rules))
        ):
            return True
    return False


def is_translated(nat: Iterable[Table], bridge: str, prefix: str, departure: str | None) -> bool:
    """Whether a rule gives a subnet's connections to the internet another source address."""

    def marked(chain: Chain) -> Chain:
        jump = partial(_TRANSLATION.sub, lambda found: f"{found[1] or 'jump '}{_TRANSLATING.name}")
        return replace(chain, rules=list(map(jump, chain.rules)))

    packet = replace(egress(prefix, departure)[0], device=bridge)
    for table in (table for table in nat if packet.version in table.versions):
        own = replace(table, chains={c.name: marked(c) for c in (*table.chains.values(), _TRANSLATING)})
        if any(
            first(decisions(own, base, packet)).chain == _TRANSLATING for base in own.at("postrouting", "nat")
        ):
            return True
    return False


def closes_egress(tables: Iterable[Table], source: str, departure: str | None) -> bool:
    """Whether a rule drops all connections from a prefix in Plait to the internet. Plait evades a policy."""
    packet = replace(egress(source, departure)[0], protocol=None, port=None, original_port=None)
    return any(
        all(
            decided.verdict == DROP and decided.rule != base.default_drop
            for decided in decisions(table, base, packet)
        )
        for table in tables
        if packet.version in table.versions
        for base in table.at("forward")
    )


def closes_only_proxy(tables: Sequence[Table], packet: Packet, bridge: str = "") -> str | None:
    """Return the input rule that closes a published port today, and that the move's DNAT would evade.

    Where Docker has no rules for an IP version, its proxy serves those clients as a program of the host.
    """
    own = [table for table in tables if packet.version in table.versions]
    if has_dockers_rules(own, packet.version, bridge):
        return None

    if any(_refusals(own, "forward", replace(packet, departure=DEVICE, states=TRANSLATED))):
        return None
    return closes_input(own, packet)


def closes_input(tables: Sequence[Table], packet: Packet) -> str | None:
    """Return the rule that would refuse a client of a published port, if a program of the host served it."""
    own = [table for table in tables if packet.version in table.versions]
    return next(_refusals(own, "input", replace(packet, port=packet.original_port, departure="")), None)


def _refusals(tables: Sequence[Table], hook: str, packet: Packet) -> Iterator[str]:
    # A ban counts where it would be lost, but does not replace a rule that closes the port.
    choose = likeliest if hook == "input" else estimate
    likely = (choose(decisions(table, base, packet)) for table in tables for base in table.at(hook))
    return (each.rule for each in likely if each.verdict != ACCEPT)


def _of_operator(table: Table, base: Chain, packet: Packet) -> list[Decision]:
    """Return the operator's decisions."""
    possible = decisions(*operators_part(table, base), packet)
    return [each for each in possible if not any(_OF_PLAIT.match(text) for text, *_ in each.conditions)]


def _compare(before: Sequence[Decision], after: Sequence[Decision]) -> list[Difference]:
    """Return all differences that open, or else one that closes."""
    old, new = ([(each.verdict, each.conditions, each.unless) for each in side] for side in (before, after))
    if old == new:
        return []

    def cases(shapes: Iterable[tuple[str, Conditions, tuple[Conditions, ...]]]) -> set[Conditions]:
        return {frozenset(), *(each for _, conditions, unless in shapes for each in (conditions, *unless))}

    found = set()
    for one, other in product(cases(set(old) ^ set(new)), cases((*old, *new))):
        was, will = first(before, one | other), first(after, one | other)
        if was.verdict != will.verdict:
            opens = was.verdict != ACCEPT and will.verdict != DROP
            # The rule that only one side meets is the cause; the other side reaches a later one.
            is_before = was.position < will.position or (DEVICE in will.rule and bool(was.rule))
            found.add(Difference(was.rule if is_before else will.rule, is_before, opens))
    return sorted(difference for difference in found if difference.opens) or sorted(found)[:1]
