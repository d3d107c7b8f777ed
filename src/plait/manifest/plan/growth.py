"""Subnets that the files widen. A subnet is known by its prefix, so it grows before the rest is planned."""

from collections.abc import Sequence
from typing import NamedTuple

from plait.intent import Intent, IntentError
from plait.manifest.kinds.networks import SubnetObject
from plait.manifest.kinds.objects import Objects, World
from plait.manifest.plan.changes import Change, Report, key_of
from plait.manifest.text.reading import Blank, Statement
from plait.model.checks import Invalid
from plait.model.topology import span


class Growth(NamedTuple):
    """A stored subnet, and the wider one that a statement has in its place."""

    before: SubnetObject
    after: SubnetObject
    statement: Statement

    async def make(self, intent: Intent) -> None:
        """Raises Misstated."""
        try:
            await intent.subnets.set(self.before.id, prefix=self.after.prefix)
        except (IntentError, Invalid) as error:
            raise self.statement.error(error) from error


def growths(statements: Sequence[Statement | Blank], actual: Objects) -> list[Growth]:
    """Return the new subnets of the files that contain exactly one stored subnet, which the files lack."""
    stated = [
        (each.object, each)
        for each in statements
        if isinstance(each, Statement) and isinstance(each.object, SubnetObject)
    ]
    keys = {subnet.key for subnet, _ in stated}
    lacking = World(each for key, each in actual.items() if key.kind == SubnetObject.kind and key not in keys)
    found = []
    for subnet, statement in stated:
        others = lacking.section(SubnetObject, subnet.owner).values() if subnet.key not in actual else ()
        inside = [each for each in others if span(subnet.prefix).covers(span(each.prefix))]
        if len(inside) == 1:
            del lacking.section(SubnetObject, subnet.owner)[inside[0].prefix]
            found.append(Growth(inside[0], subnet, statement))
    return found


def add_growths(report: Report, grown: Sequence[Growth]) -> None:
    """Add the new prefixes to the report of the changes that follow them."""
    changes = {key_of(each): each for each in report["changes"]}
    for before, after, statement in reversed(grown):
        if (change := changes.get(after.key)) is None:
            change = Change(
                kind=after.kind, name=after.prefix, owner=after.owner, action="update", before={}, after={}
            )
            report["changes"].insert(0, change)
            report["unchanged"] -= 1
        change["before"]["prefix"], change["after"]["prefix"] = before.prefix, after.prefix
        report["warnings"].append(
            f"{statement.place}: subnet {before.prefix} grows to {after.prefix}: running endpoints keep "
            "the old netmask until they renew their leases or are plugged in again"
        )
