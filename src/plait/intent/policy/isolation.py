"""A group is isolated if it lacks the rule that lets its members reach each other."""

from collections.abc import Sequence

from msgspec.structs import replace

from plait.model.security.policy import Direction, Group, Rule
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import read_all, read_objects

MEMBERS_RULE = "members"
"""The rule of a group that lets its members reach each other."""


async def isolated_among(store: Reader, groups: Sequence[Group]) -> set[str]:
    """Return the ids of those groups that lack the rule that lets their members reach each other."""
    claims = {keys.name(Rule.kind, each.id, MEMBERS_RULE): each.id for each in groups}
    found = await read_all(store, list(claims))
    wanted = [keys.rule(claims[key], item.value.decode()) for key, item in found.items()]
    joined = {each.group for each in await read_objects(store, Rule, wanted) if joins_members(each)}
    return {each.id for each in groups} - joined


def joins_members(rule: Rule) -> bool:
    """Return whether it is the rule that a group has unless it is isolated."""
    return rule.name == MEMBERS_RULE and replace(rule, sources=()) == members_rule(rule.id, rule.group)


def members_rule(id: str, group: str) -> Rule:
    return Rule(id=id, name=MEMBERS_RULE, group=group, direction=Direction.INGRESS, remote_group=group)
