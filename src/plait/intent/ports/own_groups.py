"""A port's own group: made when a pair policy first names the port, gone with the last rule that needs it.

It denies nothing by default, so that a port without other groups stays as open as it was.
"""

from collections.abc import Iterable

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, changed
from plait.intent.lookup import names
from plait.intent.ports.port_spec import check_policy
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.security.policy import PERSONAL, Action, Group, Rule
from plait.store import keys
from plait.store.api import Compare, KeyAt, PrefixUnchanged, Revision, Store, Write
from plait.store.kinds import key_of, records_of, records_of_all
from plait.store.reads import decode_all, read_all

Change = tuple[list[Compare], list[Write]]


def group_of(port: Port) -> Group:
    """Return the group for this port alone, whether or not it exists yet."""
    id = PERSONAL + port.id
    return Group(id=id, name=id, project=port.project, ingress=Action.ALLOW, egress=Action.ALLOW)


def has_own_group(port: Port) -> bool:
    """Whether a pair policy names the port."""
    return PERSONAL + port.id in port.groups


def joined(port: Port, revision: Revision) -> Change:
    """Make the port's own group and put the port into it. Raises Invalid."""
    group = group_of(port)
    after = msgspec.structs.replace(port, groups=tuple(sorted((*port.groups, group.id))))
    check_policy(after)
    return changed(records_of(port), records_of_all((after, group)), key=key_of(port), revision=revision)


def left(port: Port, revision: Revision) -> Change:
    """Remove the port from its own group, and delete the group."""
    group = group_of(port)
    after = msgspec.structs.replace(port, groups=tuple(each for each in port.groups if each != group.id))
    return changed(records_of_all((port, group)), records_of(after), key=key_of(port), revision=revision)


async def tidy(store: Store, groups: Iterable[str]) -> None:
    """Delete those of these groups that are a port's own and have no rule and no reference any more."""
    for id in groups:
        if id.startswith(PERSONAL):
            await _tidy(store, id)


async def _tidy(store: Store, id: str) -> None:
    async def make(failed: Failed) -> Plan[None]:
        found = (await store.get([keys.group(id), names.own_group_port_key(id)])).items
        if keys.group(id) not in found or names.own_group_port_key(id) not in found:
            return Plan(None)
        empty, unused = await unused_but_for(store, id, frozenset())
        if not empty:
            return Plan(None)
        item = found[names.own_group_port_key(id)]
        compares, writes = left(decode(Port, item.value), item.revision)
        at = KeyAt(keys.group(id), found[keys.group(id)].revision)
        return Plan(None, (at, *unused, *compares), writes)

    await carry_out(store, make, f"group {id}")


async def unused_but_for(
    store: Store, group: str, removed: frozenset[str]
) -> tuple[bool, tuple[Compare, ...]]:
    """Return whether a group has no rules or references besides `removed`, and compares that guard this."""
    compares: list[Compare] = []
    is_empty = True
    for prefix in (keys.rule.prefix(group), keys.reference.prefix(group)):
        found = await store.snapshot(prefix)
        is_empty = is_empty and found.items.keys() <= removed
        compares.append(PrefixUnchanged(prefix, found.revision))
    return is_empty, tuple(compares)


class OwnGroupRecords(msgspec.Struct, frozen=True):
    """Records to remove with a port's own group: compares, keys, and the groups that had rules about it."""

    compares: tuple[Compare, ...]
    removed: tuple[str, ...]
    partners: frozenset[str]


async def remains(store: Store, port: Port) -> OwnGroupRecords:
    """Return all records that depend on the port's own group: its rules, and other groups' rules about it."""
    group = group_of(port)
    rules = await store.snapshot(keys.rule.prefix(group.id))
    prefix = keys.reference.prefix(group.id)
    references = await store.snapshot(prefix)
    there = [tuple(key.removeprefix(prefix).split("/", 1)) for key in references.items]
    others = await read_all(store, [keys.rule(of_group, rule) for of_group, rule in there])
    # A host removes its containers' ports, and should need no right to write groups for that.
    stored = decode_all(Group, (await store.get([keys.group(group.id)])).items)
    removed = records_of_all((*stored, *decode_all(Rule, {**rules.items, **others})))
    compares = (
        PrefixUnchanged(keys.rule.prefix(group.id), rules.revision),
        PrefixUnchanged(prefix, references.revision),
    )
    partners = {of_group for of_group, _ in there}
    partners |= {each.split("/")[-3] for each in removed if each.startswith(keys.REFERENCES)}
    return OwnGroupRecords(compares, tuple(removed), frozenset(partners - {group.id}))
