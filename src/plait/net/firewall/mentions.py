"""The rules that name a bridge, and that are not shown to hold after its move to Plait. Pure.

This is a search for names, so it also finds the rules that `matches.py` can't read. A rule holds if

    Docker has written it, or it only masquerades, as Plait does;
    its set also has the new device, or a twin for the new device is beside it;
    or `moves.py` has compared its decisions.

A subnet that the host will not see any more is searched like the bridge. Two kinds of refusals are lost
whatever they name: those within a network, and those behind the place where Plait accepts its packets.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from ipaddress import ip_network
from itertools import takewhile
from typing import NamedTuple

from plait.model.routing.host_uplink import version_of
from plait.model.routing.topology import Span, span
from plait.net.firewall import moves
from plait.net.firewall.docker_rules import is_written_by_docker
from plait.net.firewall.forward_rules import behind_docker, is_dockers
from plait.net.firewall.listing import Chain, Table
from plait.net.firewall.matches import (
    ACCEPT,
    Packet,
    Unnamed,
    outcomes,
    targets,
    unread_conditions,
    without_comments,
)
from plait.net.firewall.moves import Subnet
from plait.net.firewall.rules import Decision, decisions, jumps, reached

_DEVICE = re.compile(r'(?<!\S)((?:-[io]|--\S+-(?:in|out)|-*[io]if|dev|device|master) (?!")|")([\w.*+-]+)')
_ANY_BRIDGE = re.compile(r'[io]ifkind (!= )?"bridge"|--physdev-(is-(in|out)|(in|out) veth)')
_ADDRESS = re.compile(r"(?<![\w.:])(?:(?:\d+\.){3}\d+|[0-9a-f]*:[0-9a-f]*:[0-9a-f:]*)(?:/\d+)?")
_SET = re.compile(r"(@|--match-set )([\w./-]+)")
_ELEMENTS = re.compile(r"\{([^{}]*)\}")
_NEGATED = re.compile(r"! -\S+ (\{[^}]*\}|\S+)|!= (\{[^}]*\}|\S+)|\bnot .*")
_SOURCE = re.compile(r"(?<!\S)(?:-[is]|iif(?:name)?|saddr) (?:\{[^}]*\}|\S+)")
_DESTINATION = re.compile(r"(?<!\S)(?:-[od]|oif(?:name)?|daddr) (?:\{[^}]*\}|\S+)")
_NOT_TO_DEVICE = re.compile(r'! -o \S+|oif(name)? != "\S+')
_CONTAINERS_PORT = re.compile(r"veth[0-9a-f]{7}|(v|ve|vet|veth[0-9a-f]*)\*")
# Only a space ends a word, because a chain may have a name like LOG-DROP.
_ACCEPTS = re.compile(r"(?<!\S)(?<!-[jg] )(-j ACCEPT|accept)\s*$")
_REFUSES = re.compile(r"(?<!\S)(-j (DROP|REJECT)|drop\s*$|reject)(?!\S)")
_OBSERVES = re.compile(r"-j (NF)?LOG(?!\S)|^-A (?!.* -[jg] )|^(?!-A )(.* )?(counter|log)\s*$")
_MASQUERADES = re.compile(r"(?<!\S)(?<!-[jg] )(-j MASQUERADE|masquerade)\s*$")
_SNAT = re.compile(r"(?<!\S)(-j (MASQUERADE|SNAT)|masquerade|snat)(?!\S)")
_CHANGES = re.compile(
    r"-j (?!(ACCEPT|DROP|REJECT|RETURN|LOG|NFLOG)(?!\S))|(?<!-m) (set|dup|fwd|notrack|tproxy)\b(?!-)"
)
_ONLY_LEADS_ON = re.compile(r"(\b(jump|goto) \S+|\breturn|-j RETURN)$")
TO_GROUP = "replace it by a security group, which sees traffic within a network"
_TO_DOCKER_USER = "move it to DOCKER-USER, because Plait accepts its packets right behind Docker's jumps"
_ZONES = re.compile(r"_(ZONES|POLICIES)")
"""The chains in which firewalld chooses a device's zone."""


class Mention(NamedTuple):
    """A rule that may open something; otherwise it only loses access, or its log. `remedy`: "" if unknown."""

    rule: str
    may_open: bool
    remedy: str = ""


def names_device(text: str, device: str) -> bool:
    """Whether a rule or a line of ip(8) names a device, also by a wildcard."""
    return any(_is_device(found[2], device) for found in _DEVICE.finditer(text))


def with_sets(table: Table, rule: str, sets: Mapping[tuple[str, str], str]) -> str:
    """Return a rule without its comments, and with the elements of `Inventory.device_sets`."""

    def elements(found: re.Match[str]) -> str:
        if found[1] == "@":
            return sets.get((table.name, found[2]), found[0])
        return found[1] + sets.get(("", found[2]), found[2])

    return " ".join(_SET.sub(elements, without_comments(rule)).split())


class Names:
    """The names by which a subnet is known only before its move."""

    def __init__(self, subnet: Subnet) -> None:
        self._subnet = subnet
        self._before = span(subnet.prefix)
        self._after = span(subnet.after.prefix if isinstance(subnet.after, Unnamed) else subnet.after)

    def are_in(self, text: str) -> bool:
        text = _ELEMENTS.sub(self._without_twins, text)
        if self.twin(text) != text or (
            _ANY_BRIDGE.search(text) and self._subnet.bridge != self._subnet.device
        ):
            return True
        return self._before != self._after and any(map(self._is_lost, _prefixes(text)))

    def are_negated_in(self, text: str) -> bool:
        return any(self.are_in(found[0]) for found in _NEGATED.finditer(text))

    def twin(self, text: str) -> str:
        """Return the same rule for the new device and the new subnet."""
        subnet = self._subnet

        def renamed(found: re.Match[str]) -> str:
            is_lost = _is_device(found[2], subnet.bridge) and not _is_device(found[2], subnet.device)
            return found[1] + subnet.device if is_lost else found[0]

        if isinstance(subnet.after, str):
            text = text.replace(f" {subnet.prefix}", f" {subnet.after}")
        return _DEVICE.sub(renamed, text)

    def has_twin(self, rules: Sequence[str], number: int) -> bool:
        """Whether a rule's twin is beside it, or only rules with the same ending are between them."""
        if not self.remedy(rules[number]):
            return False
        twin, after = self.twin(rules[number]), self._subnet.after
        # A twin may be limited to the subnet, because all networks share the device.
        end = "s" if self.are_in(" ".join(_SOURCE.findall(rules[number]))) else "d"
        limit = re.compile(rf"(?<!! )(-{end}|ip6? {end}addr) {re.escape(str(after))} ")
        ending = " " + twin.split()[-1]
        for side in (reversed(rules[:number]), rules[number + 1 :]):
            for other in takewhile(lambda rule: rule.endswith(ending), side):
                if twin in (other, limit.sub("", other), other.replace(f"from {after}", "from all")):
                    return True
        return False

    def remedy(self, text: str) -> str:
        """Return the advice to add a rule's twin; "" if that would not be its equivalent."""
        twin = self.twin(text)
        if self.are_in(twin) or self.are_negated_in(text):
            return ""
        is_shared = names_device(twin, self._subnet.device)
        return f"add '{twin}' beside it" + (
            f" (all networks share {self._subnet.device})" if is_shared else ""
        )

    def is_inside(self, text: str) -> bool:
        """Whether conditions choose only the bridge, or addresses of its subnet."""
        return names_device(text, self._subnet.bridge) or any(map(self._before.covers, _prefixes(text)))

    def singles_out(self, text: str) -> bool:
        """Whether conditions name only a part of the subnet."""
        return any(self._before.covers(prefix) and prefix != self._before for prefix in _prefixes(text))

    def _is_lost(self, prefix: Span) -> bool:
        return prefix.overlaps(self._before) and not prefix.covers(self._after)

    def _without_twins(self, found: re.Match[str]) -> str:
        elements = {f" {element.strip()}" for element in found[1].split(",")}
        return ",".join(one for one in elements if self.twin(one) == one or self.twin(one) not in elements)


class TableSearch:
    """The search in one table of `listing.read_all`. `bridges`: all of Docker's."""

    def __init__(
        self, table: Table, subnet: Subnet, sets: Mapping[tuple[str, str], str], bridges: Collection[str]
    ) -> None:
        self._table = table
        self._subnet = subnet
        self._sets = sets
        self._bridges = bridges
        self._names = Names(subnet)
        self._out = Packet(device=subnet.bridge, source=subnet.prefix, version=None, states=None)
        self._into = Packet(departure=subnet.bridge, destination=subnet.prefix, version=None, states=None)
        self._texts: dict[str, list[str]] = {}
        self._is_bridge = subnet.bridge in bridges

    def mentions(self) -> Iterator[Mention]:
        table = self._table
        if table.is_of_docker or version_of(self._subnet.prefix) not in table.versions:
            return
        for line in table.declarations:
            if "device" in line and self._subnet.bridge in re.findall(r"[\w.-]+", line) and self._is_bridge:
                yield Mention(line, may_open=" hook " in line)
        lost = dict(self._lost_refusals()) if self._is_bridge else {}
        yield from (Mention(rule, True, remedy) for rule, remedy in lost.items())
        hooks: dict[str, set[str]] = {}
        for base in (chain for chain in table.chains.values() if chain.hook):
            for name in reached(table, [base.name]):
                hooks.setdefault(name, set()).add(base.hook if base.kind == "filter" else base.kind)
        for chain in table.chains.values():
            candidates = *chain.index.candidates(self._out), *chain.index.candidates(self._into)
            numbers = {candidate.number for candidate in candidates}
            if any(
                names_device(chain.rules[at], self._subnet.bridge) for at, of_list in candidates if of_list
            ):
                numbers.update(range(len(chain.rules)))  # Each rule of an address list needs its twin.
            for number in sorted(numbers):
                mention = self._of_rule(chain, number, hooks.get(chain.name, set()))
                if mention and mention.rule not in lost:
                    yield mention

    def _lost_refusals(self) -> Iterator[tuple[str, str]]:
        """Yield each refusal that the network's packets will not meet any more, and its remedy."""
        table, subnet = self._table, self._subnet
        within = replace(self._out, departure=subnet.bridge, destination=subnet.prefix)
        for base in (chain for chain in table.chains.values() if chain.hook and chain.kind == "filter"):
            if table.name.startswith("bridge "):
                refusals = self._refusals(base, Packet(version=None, states=None))
                yield from ((found.rule, TO_GROUP) for found in refusals if self._is_for_ports(found))
            elif base.hook in ("prerouting", "forward", "postrouting"):
                yield from ((found.rule, _TO_DOCKER_USER) for found in self._passed_by(base))
                for refusal in self._refusals(base, within):
                    if rule := self._between_containers(refusal):
                        yield rule, TO_GROUP

    def _refusals(self, base: Chain, packet: Packet) -> Iterator[Decision]:
        """Yield the operator's possible refusals, outside Docker's chains."""
        for decision in decisions(self._table, base, packet):
            is_own = decision.verdict != ACCEPT and not is_dockers(decision.chain.name)
            if is_own and not is_written_by_docker(self._table, decision.rule, self._bridges):
                yield decision

    def _passed_by(self, base: Chain) -> Iterator[Decision]:
        """Yield the refusals between the places where Plait and Docker accept egress."""
        bridge = self._subnet.bridge
        of_docker = f"-A FORWARD -i {bridge} ! -o {bridge} -j ACCEPT"
        if of_docker in base.rules and (start := behind_docker(self._table, base)) is not None:
            between = range(start, base.rules.index(of_docker))
            yield from (refusal for refusal in self._refusals(base, self._out) if refusal.number in between)

    def _is_for_ports(self, refusal: Decision) -> bool:
        """Whether a refusal of frames is not limited to other devices than the bridge and its ports."""
        positive = " ".join(_NEGATED.sub("", text) for _, text in self._way_to(refusal))
        devices = [found[2] for found in _DEVICE.finditer(positive)]
        is_named = any(map(_CONTAINERS_PORT.fullmatch, devices)) or names_device(
            positive, self._subnet.bridge
        )
        return is_named or not devices

    def _between_containers(self, refusal: Decision) -> str | None:
        """Return the rule by which a refusal's path has named both ends, or one container as the goal."""
        names, is_from, is_to = self._names, False, False
        is_for_all_clients = not any(condition.is_selective for condition in refusal.conditions)
        for rule, text in self._way_to(refusal):
            sources, destinations = _ends(_NEGATED.sub("", text))
            also_excepted = _ends(text.replace("!= ", ""))
            is_from |= names.is_inside(sources) or names.singles_out(also_excepted[0])
            is_to |= names.is_inside(destinations) or names.singles_out(also_excepted[1])
            if (is_from and is_to) or (is_for_all_clients and names.singles_out(destinations)):
                return rule
        return None

    def _way_to(self, decision: Decision) -> Iterator[tuple[str, str]]:
        """Yield each rule of a decision's path, and its text `with_sets`."""
        for name, number in decision.path:
            rule = self._table.chains[name].rules[number]
            yield rule, with_sets(self._table, rule, self._sets)

    @cached_property
    def _behind_docker(self) -> dict[str, int]:
        """By chain, the number of the first rule that Plait's packets don't reach."""
        table, ends = self._table, dict[str, int]()
        ahead: list[str] = []
        behind: list[str] = []
        for base in (chain for chain in table.chains.values() if chain.hook):
            end = behind_docker(table, base) if base.hook == "forward" else None
            if end is not None:
                ends[base.name] = end
            for number, target in jumps(base):
                (ahead if end is None or number < end else behind).append(target)
        return ends | dict.fromkeys(set(reached(table, behind)).difference(reached(table, ahead)), 0)

    @cached_property
    def _for_later_packets(self) -> set[tuple[str, int]]:
        """The places of the rules that lead to `moves.later_refusals`."""
        return {
            place for refusal in moves.later_refusals(self._table, self._subnet) for place in refusal.path
        }

    def _of_rule(self, chain: Chain, number: int, hooks: set[str]) -> Mention | None:
        """`hooks`: those of the filters that lead to the chain, and the kinds of other such chains."""
        rule = chain.rules[number]
        if not hooks and not any(line.startswith("map ") for line in self._table.declarations):
            return None  # No packet gets there. A named map may lead to any chain.
        if is_written_by_docker(self._table, rule, self._bridges):
            return None
        text = with_sets(self._table, rule, self._sets)
        if self._is_bridge and (mention := self._only_on_bridges(chain, rule, text, hooks)):
            return mention
        if not self._names.are_in(text):
            return None
        # firewalld itself names each bridge in its zones, which Docker's packets pass by, too.
        if number >= self._behind_docker.get(chain.name, len(chain.rules)) and not _ZONES.search(chain.name):
            effects = self._effects([rule]) | self._own_effect(rule)
            if any(_REFUSES.search(effect) or _CHANGES.search(effect) for effect in effects):
                return Mention(rule, not self._only_loses_access(text, hooks), _TO_DOCKER_USER)
        if self._holds(chain, number, text, hooks):
            return None
        remedy = self._names.remedy(text)
        if not self._names.are_in(without_comments(rule)):
            remedy = f"give {self._subnet.device} the same elements in its set"
        return Mention(rule, not self._only_loses_access(text, hooks), remedy)

    def _only_on_bridges(self, chain: Chain, rule: str, text: str, hooks: set[str]) -> Mention | None:
        """Return a rule that loses its effect, whichever device it names."""
        if is_dockers(chain.name):
            if not any(any(outcomes(rule, packet)) for packet in (self._out, self._into)):
                return None
            remedy = "replace it by a rule in DOCKER-USER, because that chain is for Docker's bridges"
            return Mention(rule, not self._only_loses_access(text, hooks), remedy)
        is_from, is_to = map(self._names.is_inside, _ends(_NEGATED.sub("", text)))
        is_general = not re.search(r"dport|dst|state|status|ctdir|direction", text)
        overrides_docker = hooks == {"forward"} and "DOCKER" in self._table.chains and _ACCEPTS.search(text)
        if is_to and not is_from and is_general and overrides_docker:
            return Mention(
                rule, False, "publish the ports that other machines need, because they reach no others"
            )
        return None

    def _holds(self, chain: Chain, number: int, text: str, hooks: set[str]) -> bool:
        names, rule = self._names, chain.rules[number]
        if _SNAT.search(text) and _SOURCE.search(text):
            # Plait itself translates all that returns into the switch, so that exception is not needed.
            text = _NOT_TO_DEVICE.sub("", text)
            is_egress = not names.are_in(_SOURCE.sub("", text)) and not names.are_negated_in(text)
            if not names.are_in(text) or (is_egress and _MASQUERADES.search(text)):
                return True
        is_compared = hooks and hooks <= {"input", "forward"} and self._is_compared(rule, text)
        if is_compared and (chain.name, number) not in self._for_later_packets:
            return True
        if _ZONES.search(chain.name) and not _REFUSES.search(text):
            of_successor = [other for other in chain.rules if names_device(other, self._subnet.device)]
            return self._effects([rule]) <= self._effects(of_successor)
        if chain.name not in self._texts:
            self._texts[chain.name] = [with_sets(self._table, other, self._sets) for other in chain.rules]
        return names.has_twin(self._texts[chain.name], number)

    def _is_compared(self, rule: str, text: str) -> bool:
        """Whether `moves.differences` has seen all that a rule of an input or forward chain does."""
        if not self._table.is_for_ip or text != with_sets(self._table, rule, {}):
            return False
        if any(map(self._names.are_in, unread_conditions(rule))):
            return False
        if any(map(_CHANGES.search, self._effects([rule]) | self._own_effect(rule))):
            return False
        if _ACCEPTS.search(text) and not self._names.are_negated_in(text):
            return True
        packets = (packet for _, sides in moves.compared_packets(self._subnet) for packet in sides)
        if any(any(outcomes(rule, packet)) for packet in packets):
            return not _OBSERVES.search(text)
        # It is for other addresses, or else for other packets than the first of a connection.
        return bool(_REFUSES.search(text)) and not re.search("state|status|ctdir|direction", text)

    def _only_loses_access(self, text: str, hooks: set[str]) -> bool:
        if _OBSERVES.search(text) and not _CHANGES.search(text):
            return True
        if not self._names.are_in(_NEGATED.sub("", text)) and self._names.are_negated_in(text):
            return bool(_REFUSES.search(text))
        # Elsewhere, to accept may be an exception from a later mark or translation.
        is_filter = hooks <= {"input", "forward", "output"} and self._table.name not in ("mangle", "raw")
        is_plain = not self._names.are_negated_in(text) and not _CHANGES.search(text)
        return is_filter and is_plain and bool(_ACCEPTS.search(text))

    def _effects(self, rules: Iterable[str]) -> set[str]:
        """Return the rules that do something in the chains that these rules lead to."""
        chains = reached(self._table, (target for rule in rules for target in targets(rule)))
        return {effect for rule in self._rules_of(chains) for effect in self._own_effect(rule)}

    def _own_effect(self, rule: str) -> set[str]:
        text = without_comments(rule).strip()
        if rule.startswith("-A "):
            leads_on = text.endswith("-j RETURN") or any(name in self._table.chains for name in targets(rule))
        else:
            leads_on = bool(_ONLY_LEADS_ON.search(text)) and not _CHANGES.search(text)
        return set() if leads_on else {text}

    def _rules_of(self, names: Iterable[str]) -> Iterator[str]:
        """Yield the rules of chains; of an address list only the first and the last."""
        for chain in (self._table.chains[name] for name in names):
            yield from (chain.rules[number] for number, _ in chain.index.candidates(Packet()))


def _ends(text: str) -> tuple[str, str]:
    """Return a rule's conditions on the source, and those on the destination."""
    return " ".join(_SOURCE.findall(text)), " ".join(_DESTINATION.findall(text))


def _is_device(pattern: str, device: str) -> bool:
    return device.startswith(pattern[:-1]) if pattern.endswith(("*", "+")) else device == pattern


def _prefixes(text: str) -> Iterator[Span]:
    for word in _ADDRESS.findall(text):
        with suppress(ValueError):
            yield span(str(ip_network(word, strict=False)))
