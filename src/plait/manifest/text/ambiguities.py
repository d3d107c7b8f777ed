"""Valid spellings that a typo also produces. They are refused only where the files show the typo."""

from collections.abc import Iterator, Sequence
from itertools import zip_longest

from plait.manifest.kinds.policy import RuleObject
from plait.manifest.text.reading import BlankKey, Statement


def ambiguities(read: Sequence[Statement | BlankKey]) -> list[str]:
    """Return a warning for each such spelling, with its place. Raises Misstated."""
    statements = [each for each in read if isinstance(each, Statement)]
    return [*_open_rules(statements), *_ranges_with_colons(statements)]


def _open_rules(statements: Sequence[Statement]) -> Iterator[str]:
    """A dash too many cuts a rule in two, and the half with the name allows everything."""
    problem, remedy = "every protocol for everybody", "write 'protocol: any' if that is meant"
    for statement, following in zip_longest(statements, (each.object for each in statements[1:])):
        rule, given = statement.object, statement.given.keys()
        if not isinstance(rule, RuleObject) or rule.protocol is not None or not rule.allows_all:
            continue
        # No export has this order, because rules without a name sort first.
        looks_cut = rule.name is not None and isinstance(following, RuleObject) and following.name is None
        if looks_cut and given == {"name"}:
            raise statement.place.error(
                f"this rule would allow {problem}",
                f"{remedy}, or remove the dash that separates it from the rest of the rule",
            )
        # As in `plait rule add`, a direction or an action makes a rule for all packets deliberate.
        if looks_cut or given.isdisjoint(("direction", "action")):
            yield f"{statement.place}: this rule allows {problem}: {remedy}"


def _ranges_with_colons(statements: Sequence[Statement]) -> Iterator[str]:
    """`80:90` is a range for iptables, and maps one port to another for Docker."""
    pairs = [pair for each in statements for pair in each.port_pairs]
    mappings = {(each.first, each.last) for each in pairs if not each.is_range}
    for first, last, is_range, place in pairs:
        if not is_range or first == last:
            continue
        ports = f"ports '{first}:{last}'"
        low, high = sorted((first, last))
        remedy = f"write {low}-{high} for the range, or {last} for the port that {first} is mapped to"
        if (first, last) in mappings or first > last:
            raise place.error(f"{ports} may be a range or a mapping", remedy)
        yield f"{place}: {ports} are a range of {last - first + 1:,} ports: {remedy}"
