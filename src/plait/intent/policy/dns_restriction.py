"""The stored groups whose default for egress restricts DNS, or would if this version had created them."""

from collections.abc import Sequence

from msgspec.structs import replace

from plait.model.security.policy import CLOSED, NEUTRON_NAME, Group, Rule
from plait.model.security.verdict import dns_restricted_by
from plait.store import keys
from plait.store.api import Reader
from plait.store.reads import portions, readable


async def rules_by_group(store: Reader, groups: Sequence[Group]) -> dict[str, list[Rule]]:
    """Return the rules of groups, by the groups' ids."""
    rules = {}
    for portion in portions(groups):
        snapshots = await store.snapshots([keys.rule.prefix(group.id) for group in portion])
        for group, snapshot in zip(portion, snapshots, strict=True):
            rules[group.id] = list(readable(Rule, snapshot.items))
    return rules


async def undecided_groups(store: Reader) -> list[Group]:
    """Return the groups of all projects that leave DNS open only because they are older than that default."""
    items = (await store.snapshot(keys.GROUPS)).items
    groups = readable(Group, {key: item for key, item in items.items() if key.endswith("/info")})
    older = [
        group
        for group in groups
        if not group.dns_follows_egress and _as_new(group).may_restrict_dns
        if group.name != CLOSED and not NEUTRON_NAME.match(group.name)
    ]
    rules = await rules_by_group(store, older)
    return [
        group
        for group in older
        if dns_restricted_by([_as_new(group)], rules[group.id])
        if not dns_restricted_by([group], rules[group.id])
    ]


def _as_new(group: Group) -> Group:
    return replace(group, dns_follows_egress=True)
