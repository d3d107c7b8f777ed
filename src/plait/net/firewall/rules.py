"""The rules of a chain that may decide about a packet. Every judgement of the firewall rests on these. Pure.

A packet that meets no open condition (`matches.py`) has one decision. Otherwise it has several, each with
the conditions under which it applies. `estimate` chooses among them.
"""

from collections.abc import Iterable, Iterator, Sequence, Set
from dataclasses import replace
from typing import NamedTuple

from plait.net.firewall.listing import NFT, Chain, Table
from plait.net.firewall.matches import (
    ACCEPT,
    DROP,
    GOTO,
    JUMP,
    RETURN,
    UNKNOWN,
    Condition,
    Packet,
    outcomes,
    targets,
)

_OUTGOING = {"prerouting": False, "input": False, "output": True, "postrouting": True}
_DEEPEST = 16
"""The kernel allows no more nested jumps."""
_MOST_STEPS = 50_000
"""Chains that jump to each other have exponentially many paths."""

Conditions = frozenset[Condition]


class Decision(NamedTuple):
    """A `rule` of a `chain` gives the `verdict`, if all `conditions` hold, and no set in `unless` does.

    `position`: the numbers of the jumps to the rule, and the rule's own. The policy is behind all rules.
    `callers`: the chains of these jumps.
    """

    verdict: str
    chain: Chain
    rule: str
    position: tuple[int, ...]
    conditions: Conditions = frozenset()
    unless: tuple[Conditions, ...] = ()
    names_port: bool = False
    callers: tuple[Chain, ...] = ()

    def applies(self, assumed: Set[Condition] = frozenset()) -> bool:
        """Return whether it applies if exactly these open conditions hold."""
        return self.conditions <= assumed and not any(each <= assumed for each in self.unless)

    @property
    def number(self) -> int:
        """The number of the rule in the first chain that leads to this decision."""
        return self.position[0]

    @property
    def path(self) -> list[tuple[str, int]]:
        """The chain's name and the number of each jump to the rule, and of the rule. A policy has none."""
        steps = zip((*self.callers, self.chain), self.position, strict=True)
        return [(chain.name, number) for chain, number in steps if number < len(chain.rules)]

    @property
    def is_certain(self) -> bool:
        return not self.conditions and not self.unless


def decisions(table: Table, base: Chain, packet: Packet) -> list[Decision]:
    """Return the possible decisions of a chain in their order. The last one is certain."""
    found: list[Decision] = []
    steps = iter(range(_MOST_STEPS))

    def walk(chain: Chain, via: Decision) -> bool:
        """Add a chain's decisions; return whether the packet may come back from it."""
        unless, may_return = via.unless, False
        callers = (*via.callers, via.chain) if via.position else ()
        for number, of_list in chain.index.candidates(packet):
            rule, position = chain.rules[number], (*via.position, number)
            if len(via.position) > _DEEPEST or next(steps, None) is None:
                found.append(Decision(UNKNOWN, chain, rule, position, callers=callers))
                return False
            for verdict, target, conditions, names_port in outcomes(rule, packet):
                path, is_for_port = via.conditions | conditions | of_list, via.names_port or names_port
                here = Decision(verdict, chain, rule, position, path, unless, is_for_port, callers)
                goes_on = verdict == RETURN
                if verdict in (JUMP, GOTO):
                    goes_on = target not in table.chains or walk(table.chains[target], here)
                elif verdict != RETURN:
                    found.append(here)
                if goes_on and verdict == JUMP:
                    continue
                may_return |= goes_on
                if not conditions:
                    return may_return
                unless += (conditions | of_list,) if goes_on else ()
        return True

    walk(base, Decision(JUMP, base, "", ()))
    found.append(Decision(DROP if base.default_drop else ACCEPT, base, base.default_drop, (len(base.rules),)))
    return found[: next(number for number, each in enumerate(found, 1) if each.is_certain)]


def first(possible: Iterable[Decision], assumed: Set[Condition] = frozenset()) -> Decision:
    """Return the decision that applies if exactly these open conditions hold."""
    return next(each for each in possible if each.applies(assumed))


def estimate(possible: Sequence[Decision]) -> Decision:
    """Return the likeliest decision for an ordinary client, which is on no list and exceeds no limit."""
    return likeliest([decision for decision in possible if not _refuses_only_some(decision)])


def likeliest(possible: Sequence[Decision]) -> Decision:
    """Return the decision that applies if only the likely conditions hold."""
    groups = (group for each in possible for group in (each.conditions, *each.unless))
    return first(possible, {condition for group in groups for condition in group if condition.is_likely})


def _refuses_only_some(decision: Decision) -> bool:
    return decision.verdict == DROP and any(condition.is_selective for condition in decision.conditions)


def jumps(chain: Chain) -> Iterator[tuple[int, str]]:
    """Yield the number and the target of each jump; of an address list only the first and the last."""
    for number, _ in chain.index.candidates(Packet()):
        for target in targets(chain.rules[number]):
            yield number, target


def reached(table: Table, starts: Iterable[str]) -> list[str]:
    """Return those of these names that are chains, and all chains that they lead to."""
    chains = table.chains
    names = [name for name in starts if name in chains]
    for name in names:
        names += (target for _, target in jumps(chains[name]) if target in chains and target not in names)
    return names


def place_ahead(table: Table, refusal: Decision) -> tuple[Chain, tuple[int, ...]]:
    """Return the chain and the position for a rule that overrides a refusal, and no earlier one.

    That is the refusal's own chain, unless other rules jump there, too, or it has no name.
    """
    chains = *refusal.callers, refusal.chain
    called = [target for chain in table.chains.values() for _, target in jumps(chain)]
    depth = 1
    while depth < len(chains) and called.count(chains[depth].name) == 1 and "/" not in chains[depth].name:
        depth += 1
    return chains[depth - 1], refusal.position[:depth]


def insertion(table: Table, refusal: Decision) -> tuple[str, ...]:
    """Return the first words of the command that adds a rule at `place_ahead`."""
    chain, (*_, number) = place_ahead(table, refusal)
    is_policy = number == len(chain.rules)
    if table.tool == NFT:
        position = ("position", chain.handles[number]) if number and not is_policy else ()
        return NFT, "add" if is_policy else "insert", "rule", *table.name.split(), chain.name, *position
    tool = (table.tool,) if table.name == "filter" else (table.tool, "-t", table.name)
    return (*tool, "-A", chain.name) if is_policy else (*tool, "-I", chain.name, str(number + 1))


class Drop(NamedTuple):
    """The `decision` that drops a packet, and the chain `base` that has the hook."""

    table: Table
    base: Chain
    decision: Decision

    @property
    def chain(self) -> Chain:
        return self.decision.chain

    @property
    def rule(self) -> str:
        return self.decision.rule

    @property
    def is_outgoing(self) -> bool:
        return _OUTGOING.get(self.base.hook, False)

    @property
    def is_ufw(self) -> bool:
        """Whether ufw's default drops the packet. A rule that comes earlier would override `ufw allow`."""
        is_default = self.rule == self.base.default_drop or "-reject-" in self.chain.name
        return is_default and any(
            " -j ufw-before-" in each.replace("ufw6", "ufw") for each in self.base.rules
        )


def drops(tables: Iterable[Table], packet: Packet) -> Iterator[Drop]:
    """Yield a drop for each hook's chain that likely refuses the host's packet, on ingress or on egress."""
    ways = {False: replace(packet, departure=""), True: replace(packet, device="", departure=packet.device)}
    for table in (each for each in tables if packet.version in each.versions):
        for base in (chain for hook in _OUTGOING for chain in table.at(hook)):
            decided = estimate(decisions(table, base, ways[_OUTGOING[base.hook]]))
            if decided.verdict == DROP:
                yield Drop(table, base, decided)
