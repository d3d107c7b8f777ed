"""Statements that are valid but probably mistakes, such as rules that can never decide."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from itertools import groupby

from plait.intent import Intent
from plait.intent.errors import some
from plait.manifest.kinds.applications import ApplicationObject, PlacementObject
from plait.manifest.kinds.endpoints import PortObject
from plait.manifest.kinds.objects import Entities, ObjectIndex, ObjectKey
from plait.manifest.kinds.policy import GroupObject, RuleObject
from plait.manifest.plan.desired import DesiredState
from plait.manifest.plan.traffic import enclosing, matched
from plait.manifest.text.reading import Entry, Statement
from plait.model.routing.topology import Span, span
from plait.model.security import domains
from plait.model.security.policy import Action

_NAMED_AT_MOST = 3

_Side = Span | tuple[str, str]
"""The other side of a rule: a prefix, or a field and its value. Any address is the prefix /0."""


def warnings(desired: DesiredState, world: ObjectIndex) -> Iterator[str]:
    """Yield the warnings about the objects of the files, each with its place. `world` has all objects."""
    for key, statement in desired.statements.items():
        thing = desired.objects[key]
        if isinstance(thing, GroupObject):
            absent = [each for each in thing.containers if desired.running and each not in desired.running]
            if absent and "containers" in statement.given:
                problem = f"{key} names {some('container', absent)} without a port in the project"
                yield f"{statement.given['containers']}: {problem}: write PROJECT/SERVICE for one of Compose"
            for rule, winners in _outranked(world.section(RuleObject, thing.name).values()):
                place = desired.statements.get(rule.key, statement).place
                yield f"{place}: {_never_decides(rule, winners)}"
            rules = world.section(RuleObject, thing.name).values()
            if thing.egress is Action.ALLOW and any(each.domain for each in rules):
                problem = f"{key} has rules with domains, but allows egress to all other addresses"
                yield f"{statement.place}: {problem}: write 'egress: deny'"
        for name, annex in (
            statement.object.annexes.items() if isinstance(statement.object, PortObject) else ()
        ):
            if (warning := annex.warning()) is not None:
                yield f"{statement.given[name]}: {warning}"


def of_reviews(statements: Sequence[Entry], intent: Intent, project: Entities) -> Iterator[str]:
    """Yield a warning for each object that a command would refuse to create."""
    for statement in statements:
        if isinstance(statement, Statement):
            yield from (f"{statement.place}: {doubt}" for doubt in statement.object.review(intent, project))


async def of_placements(statements: Sequence[Entry], intent: Intent) -> list[str]:
    """Return a warning for each unknown host of an application, and for each service that leaves a host."""
    import asyncio  # `plait export` needs no event loop.

    from plait.store.shared_reads import SharedReads

    applications = intent.on(SharedReads(intent.store)).applications

    async def doubts(statement: Entry) -> list[str]:
        match statement:
            case Statement(object=PlacementObject(owner=name, name=service, hosts=hosts)) if hosts:
                review = await applications.review(name, service, hosts)
            case Statement(object=ApplicationObject(name=name, default_hosts=hosts)) if hosts:
                review = await applications.review(name, None, hosts)
            case _:
                return []
        return [f"{statement.place}: {doubt}" for doubt in (*review.unknown_hosts, *review.warnings)]

    return [line for lines in await asyncio.gather(*map(doubts, statements)) for line in lines]


def _never_decides(rule: RuleObject, winners: Collection[RuleObject]) -> str:
    named = [f"rule {each.label} {each.effect}" for each in list(winners)[:_NAMED_AT_MOST]]
    more = ", and there are more" if len(winners) > len(named) else ""
    is_tie = any(each.priority == rule.priority for each in winners) and rule.action is Action.ALLOW
    tie = ", and deny wins at equal priority" if is_tie else ""
    return (
        f"{rule.key} can never decide, because {' and '.join(named)}{more}{tie}: give it a priority above "
        f"{max(each.priority for each in winners)}, or remove it"
    )


def _outranked(rules: Collection[RuleObject]) -> Iterator[tuple[RuleObject, Collection[RuleObject]]]:
    """Yield the rules of a group whose packets all match higher rules, each with those rules."""
    if len({(each.priority, each.action) for each in rules}) < 2:
        return
    higher = _HigherRules(rules)
    in_order = sorted(rules, key=lambda each: -each.record.rank)
    for _, of_rank in groupby(in_order, lambda each: each.record.rank):
        equals = list(of_rank)
        yield from ((each, higher.winners(each)) for each in equals if higher.cover(each))
        for each in equals:
            higher.add(each)


class _HigherRules:
    """Some rules of a group. A set of packets has a bit for each range that its `rules` distinguish."""

    def __init__(self, rules: Collection[RuleObject]) -> None:
        ranges = (matched(each.record, version) for each in rules for version in each.record.families)
        self._index = {edge: at for at, edge in enumerate(sorted({edge for each in ranges for edge in each}))}
        self._lengths = {0, *(span(each.cidr).bits for each in rules if each.cidr)}
        self._rules: defaultdict[tuple[str, int, _Side], list[RuleObject]] = defaultdict(list)
        self._matched: defaultdict[tuple[str, int, _Side], int] = defaultdict(int)

    def add(self, rule: RuleObject) -> None:
        for version in rule.record.families:
            place = rule.direction, version, self._sides(rule, version)[0]
            self._rules[place].append(rule)
            self._matched[place] |= self._packets(rule, version)

    def cover(self, rule: RuleObject) -> bool:
        """Whether they match every packet that the rule matches."""
        for version in rule.record.families:
            left = self._packets(rule, version)
            for side in self._sides(rule, version):
                left &= ~self._matched[rule.direction, version, side]
            if left:
                return False
        return True

    def winners(self, rule: RuleObject) -> Collection[RuleObject]:
        """Return those that take packets from the rule."""
        found: dict[ObjectKey, RuleObject] = {}
        for version in rule.record.families:
            left = self._packets(rule, version)
            sides = self._sides(rule, version)
            for each in (one for side in sides for one in self._rules[rule.direction, version, side]):
                if taken := left & self._packets(each, version):
                    found[each.key], left = each, left & ~taken
                if not left:
                    break
        return found.values()

    def _packets(self, rule: RuleObject, version: int) -> int:
        first, end = matched(rule.record, version)
        return (1 << self._index[end]) - (1 << self._index[first])

    def _sides(self, rule: RuleObject, version: int) -> Sequence[_Side]:
        """Return the other side of a rule, and then those that contain it."""
        if rule.domain and rule.cidr:
            around = enclosing(span(rule.cidr), sorted(self._lengths, reverse=True))
            return [*(("domain", f"{each} {rule.cidr}") for each in domains.covering(rule.domain)), *around]
        if rule.domain:
            return [*(("domain", each) for each in domains.covering(rule.domain)), Span(version, 0, 0)]
        if rule.group or rule.addresses:
            return [("group" if rule.group else "addresses", rule.other_side or ""), Span(version, 0, 0)]
        own = span(rule.cidr) if rule.cidr else Span(version, 0, 0)
        return enclosing(own, sorted(self._lengths, reverse=True))
