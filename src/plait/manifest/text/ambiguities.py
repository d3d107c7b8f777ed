"""Spellings that a typo also produces. They are refused if one of their readings opens something."""

from collections.abc import Iterator, Sequence
from itertools import zip_longest

from plait.manifest.kinds.policy import RuleObject
from plait.manifest.text.reading import Entry, Statement
from plait.model.spelling import range_or_mapping


def ambiguities(read: Sequence[Entry]) -> list[str]:
    """Return a warning for each such spelling that is not refused, with its place. Raises Misstated."""
    statements = [each for each in read if isinstance(each, Statement)]
    _refuse_open_rules(statements)
    return list(_ranges_with_colons(statements))


def _refuse_open_rules(statements: Sequence[Statement]) -> None:
    """A dash too many cuts a rule in two, and the half with the name allows everything."""
    for statement, following in zip_longest(statements, (each.object for each in statements[1:])):
        rule, given = statement.object, statement.given.keys()
        if not isinstance(rule, RuleObject) or rule.protocol is not None or not rule.allows_all:
            continue
        # No export has this order, because rules without a name sort first.
        looks_cut = rule.name is not None and isinstance(following, RuleObject) and following.name is None
        # As in `plait rule add`, a direction or an action makes a rule for all packets deliberate.
        if looks_cut or given.isdisjoint(("direction", "action")):
            narrower = (
                "remove the dash that separates it from the rest of the rule"
                if looks_cut
                else "add 'port', 'group' or 'cidr'"
            )
            raise statement.place.error(
                "this rule may be meant for every protocol and everybody, or lack its port or peer",
                f"write 'protocol: any' for all traffic, or else {narrower}",
            )


def _ranges_with_colons(statements: Sequence[Statement]) -> Iterator[str]:
    """A chain takes `80:90` for a range, as iptables does. A rule refuses it (`spelling.rule_ports`)."""
    pairs = [pair for each in statements for pair in each.port_pairs]
    mappings = {(each.first, each.last) for each in pairs if not each.is_range}
    for first, last, is_range, place in pairs:
        if not is_range or first == last:
            continue
        error = range_or_mapping(first, last)
        if (first, last) in mappings or first > last:
            raise place.error(error)
        yield f"{place}: ports '{first}:{last}' are a range of {last - first + 1:,} ports: {error.remedy}"
