"""The egress and the published ports that the operator's forward chains block, as faults. Pure.

Plait overrides none of these decisions (`forward_rules.py`), so each fault has the rule to add.
"""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import NamedTuple

from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import abridged
from plait.model.routing.host_uplink import DEVICE, Listener, version_of
from plait.net.firewall.forward_rules import behind_docker, later_refusal, operators_part, without_kept
from plait.net.firewall.listing import NFT, Chain, Table
from plait.net.firewall.matches import ACCEPT, DROP, STRANGER, UNKNOWN, Packet, Unnamed
from plait.net.firewall.rules import Decision, Drop, decisions, estimate, insertion

_LONGEST_RULE = 200
TRANSLATED = frozenset({"new", "original", "dnat"})
"""The states of the first packet to a published port."""


class Published(NamedTuple):
    """A port of the host, and the address and port behind it. `device`: the one towards the internet."""

    listener: Listener
    address: str
    number: int
    device: str | None = None

    def packet(self) -> Packet:
        version = version_of(self.address)
        arriving = Packet(str(self.listener.protocol), self.number, self.device, STRANGER[version], version)
        return replace(
            arriving,
            departure=DEVICE,
            destination=self.address,
            original_port=self.listener.number,
            states=TRANSLATED,
        )


class Evasion(NamedTuple):
    """A `rule` that misses a published port, with the commands that open and that block that port."""

    rule: str
    to_open: str
    to_block: str


def evasion(tables: Iterable[Table], port: Published, prefix: str, number: int) -> Evasion | None:
    """Return the rule that would refuse a stranger, if the host saw a port's real subnet and `number`.

    A chain that refuses the stranger as it is decides about that port itself. None if it admits no client.
    """
    seen, found = port.packet(), None
    real = replace(seen, destination=Unnamed(prefix), port=number)
    for whole in _chains(table for table in tables if seen.version in table.versions):
        table, base = operators_part(*whole)
        if (actual := estimate(decisions(table, base, seen))).verdict == DROP:
            of_anybody = decisions(table, base, replace(seen, source=None))
            if _closing(table, base, seen) and all(other.verdict != ACCEPT for other in of_anybody):
                return None
        elif found is None and (refusal := estimate(decisions(table, base, real))).verdict == DROP:
            at_switch = estimate(decisions(table, base, replace(seen, port=number)))
            is_default = at_switch.position == refusal.position and not refusal.names_port
            if is_default and actual.names_port and behind_docker(*whole) is None:
                continue  # The operator has opened this port, as `of_ports` advises.
            rules = (
                _rule_ahead(table, refusal, _of_ports(port, port), verdict) for verdict in (ACCEPT, DROP)
            )
            found = Evasion(abridged(refusal.rule, _LONGEST_RULE), *rules)
    return found


def unreadable(tables: Iterable[Table]) -> Iterator[Fault]:
    """Yield a fault for each tool that can't list its rules."""
    for table in (each for each in tables if each.error):
        reason = abridged(" ".join(table.error.split()), _LONGEST_RULE)
        yield fault_kinds.FIREWALL_UNREADABLE(tool=table.tool, error=reason)


def of_egress(tables: Iterable[Table], probes: Sequence[Packet]) -> Iterator[Fault]:
    """Yield a fault for each chain that blocks one of these packets of `forward_rules.egress`."""
    for table, base in _chains(tables):
        reloaded = without_kept(table)
        for packet in (each for each in probes if each.version in table.versions):
            possible = decisions(reloaded, reloaded.chains[base.name], packet)
            if (refusal := _refusal(possible)) is not None:
                is_open = estimate(decisions(table, base, packet)).verdict == ACCEPT
                kind = fault_kinds.FIREWALL_WILL_DROP_EGRESS if is_open else fault_kinds.FIREWALL_DROPS_EGRESS
                kind = fault_kinds.FIREWALL_UNJUDGED if refusal.verdict == UNKNOWN else kind
                remedy = _admit_egress(reloaded, reloaded.chains[base.name], refusal)
                yield kind(**_named(table, refusal), traffic="egress", command_or_advice=remedy)
                break


def of_ports(tables: Iterable[Table], ports: Sequence[Published]) -> Iterator[Fault]:
    """Yield a fault for each range of published ports that a chain closes. DOCKER-USER is meant to."""
    for table, base in _chains(tables):
        if behind_docker(table, base) is None:
            own = (port for port in ports if version_of(port.address) in table.versions)
            closed = {
                (port.listener.protocol, port.listener.number): (port, refusal)
                for port in own
                if (refusal := _closing(table, base, port.packet())) is not None
            }
            numbered = enumerate(closed[key] for key in sorted(closed))
            for _, run in groupby(numbered, lambda each: _range_of(each[0], *each[1])):
                found = [each for _, each in run]
                (first, refusal), (last, _) = found[0], found[-1]
                numbers = _range(first.listener.number, last.listener.number, "-")
                kind = (
                    fault_kinds.FIREWALL_DROPS_PORT
                    if refusal.verdict == DROP
                    else fault_kinds.FIREWALL_UNJUDGED
                )
                yield kind(
                    **_named(table, refusal),
                    traffic=f"published port {numbers}/{first.listener.protocol}",
                    command_or_advice=_admit_ports(table, base, refusal, (first, last)),
                )


def _chains(tables: Iterable[Table]) -> Iterator[tuple[Table, Chain]]:
    return ((table, base) for table in tables if not table.is_of_docker for base in table.at("forward"))


def _refusal(possible: Sequence[Decision]) -> Decision | None:
    """Return the decision that likely drops a packet, or the unknown one ahead of it."""
    likely = estimate(possible)
    if likely.verdict != DROP:
        return None
    return next((each for each in possible[: possible.index(likely)] if each.verdict == UNKNOWN), likely)


def _closing(table: Table, base: Chain, packet: Packet) -> Decision | None:
    """Return the refusal of a stranger, unless the operator has chosen the port's clients."""
    if (refusal := _refusal(decisions(table, base, packet))) is None:
        return None
    of_anybody = decisions(table, base, replace(packet, device=None, source=None))
    accepting = [each for each in of_anybody if each.verdict == ACCEPT]
    is_chosen = any(each.names_port or refusal.names_port for each in accepting)
    return None if is_chosen else refusal


def _range_of(count: int, port: Published, refusal: Decision) -> object:
    return port.listener.protocol, port.listener.number - count, port.number - count, refusal.rule


def _range(first: int, last: int, separator: str) -> str:
    return str(first) if first == last else f"{first}{separator}{last}"


def _named(table: Table, refusal: Decision) -> dict[str, str]:
    return {"rule": abridged(refusal.rule, _LONGEST_RULE), "tool": table.tool, "table": table.name}


def _admit_egress(table: Table, base: Chain, refusal: Decision) -> str:
    """The rules differ from Plait's own, which the agent would move."""
    if table.is_firewalld:
        return _run(f"firewall-cmd --zone=trusted --change-interface={DEVICE}")
    commands = []
    for nft, flag, direction in (("iifname", "-i", "original"), ("oifname", "-o", "reply")):
        of_iptables = f"{flag} {DEVICE} -m conntrack --ctdir {direction.upper()}"
        commands.append(
            _rule_ahead(table, refusal, (f"{nft} {DEVICE} ct direction {direction}", of_iptables))
        )
    later = later_refusal(table, base, refusal, Packet(device=DEVICE, version=None))
    return _run("; ".join(commands)) if later is None else _exempt(f"the device {DEVICE}", later)


def _admit_ports(table: Table, base: Chain, refusal: Decision, ends: tuple[Published, Published]) -> str:
    first, last = ends
    protocol, numbers = first.listener.protocol, (first.listener.number, last.listener.number)
    if table.is_firewalld:
        to = f"port={_range(*numbers, '-')}:proto={protocol}:toport={_range(first.number, last.number, '-')}"
        return _run(f"firewall-cmd --add-forward-port={to}:toaddr={first.address}")
    if Drop(table, base, refusal).is_ufw:
        inside = _range(first.number, last.number, ":")
        command = f"ufw route allow out on {DEVICE} to any port {inside} proto {protocol}"
        return f"run '{command}', which opens every published port that leads to a port {inside}"
    if later := later_refusal(table, base, refusal, replace(first.packet(), device=None, source=None)):
        return _exempt("the port", later)
    return _run(_rule_ahead(table, refusal, _of_ports(first, last)))


def _of_ports(first: Published, last: Published) -> tuple[str, str]:
    """Return the matches of nft and of iptables for a range of published ports."""
    protocol, numbers = first.listener.protocol, (first.listener.number, last.listener.number)
    of_nft = f"oifname {DEVICE} meta l4proto {protocol} ct original proto-dst {_range(*numbers, '-')}"
    of_iptables = f"-o {DEVICE} -p {protocol} -m conntrack --ctorigdstport {_range(*numbers, ':')}"
    return of_nft, of_iptables


def _rule_ahead(table: Table, refusal: Decision, matches: tuple[str, str], verdict: str = ACCEPT) -> str:
    """Return the command for a rule right ahead of a refusal, so that the earlier rules still decide."""
    rule = f"{matches[0]} {verdict}" if table.tool == NFT else f"{matches[1]} -j {verdict.upper()}"
    return f"{shlex.join(insertion(table, refusal))} {rule}"


def _run(commands: str) -> str:
    return f"run '{commands}', and add that to the saved rules"


def _exempt(traffic: str, later: str) -> str:
    reason = f"a rule ahead of it would also override '{abridged(later, _LONGEST_RULE)}'"
    return f"exempt {traffic} in that rule, because {reason}"
