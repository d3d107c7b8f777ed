"""Rules of groups, which allow or deny connections. Names are unique within a group.

Writing a rule compares its group and the group that it refers to, and leaves a key with the latter
(`keys.reference`).
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypedDict, Unpack

from msgspec import json
from msgspec.structs import replace

from plait.intent.commit.transactions import Failed, Plan, born, carry_out, plan_deletion
from plait.intent.errors import InUse, NotFound, SoughtName, Taken
from plait.intent.lookup import names
from plait.intent.objects import InProject
from plait.intent.policy.connections import pair_policy
from plait.intent.ports.known_groups import MAX_REMEMBERED, KnownGroup, KnownGroups, forget
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Port
from plait.model.security import domains
from plait.model.security.policy import PERSONAL, Action, AddressGroup, Direction, Group, Protocol, Rule
from plait.store import keys
from plait.store.api import MAX_COMMIT_BYTES, MAX_COMMIT_OPS, Compare, KeyAt, Put, Revision, Store
from plait.store.kinds import records_of_all
from plait.store.reads import as_read, decode_all, portions, read_item

_RULE_BYTES = 4096
"""Room in a commit for the keys of a rule, and for its fields besides `sources`."""

MAX_AT_ONCE = 32
"""Rules that fit into one commit."""


class RuleSettings(TypedDict, total=False):
    """The fields of a new `Rule`. `remote_group` and `address_group` are names or ids."""

    action: Action
    priority: int
    family: int | None
    protocol: Protocol
    ports: tuple[int, int] | None
    icmp_type: int | None
    icmp_code: int | None
    icmpv6_type: int | None
    cidr: str | None
    remote_group: str | None
    address_group: str | None
    domain: str | None
    log: bool
    sources: tuple[str, ...]


def make_rule(settings: RuleSettings, *, id: str, name: str, group: str, direction: Direction) -> Rule:
    """Return the record of a rule, in canonical form. Raises Invalid."""
    fields: dict[str, Any] = dict(settings)
    fields["protocol"], fields["ip_protocol"] = settings.get("protocol", Protocol.ANY).recorded
    if (cidr := settings.get("cidr")) is not None:
        fields["cidr"] = str(checks.prefix(cidr))
    if (domain := settings.get("domain")) is not None:
        fields["domain"] = domains.domain(domain)
    return Rule(id=id, name=name, group=group, direction=direction, **fields)


def numbered_name(name: str, index: int) -> str:
    """Return the name of one of the rules that a list of ports or protocols expands to."""
    return f"{name}:{index + 1}" if index else name


def first_name(name: str) -> str:
    """Return a rule's name without the number that `numbered_name` adds."""
    first, _, number = name.partition(":")
    return first if number.isascii() and number.isdigit() else name


def rule_name(text: str) -> str:
    """Return a name that users may give a rule. Raises Invalid."""
    checks.name(first_name(text), "rule")
    return text


@dataclass(frozen=True)
class Rules(InProject):
    """The rules of the groups of one project.

    Groups are remembered from one change to the next, so a new rule takes one round trip to the store.
    """

    _groups: KnownGroups = field(default_factory=dict)

    async def _group(self, ref: str) -> KnownGroup:
        """Return a group as it was last read; the caller compares that it is unchanged. Raises NotFound."""
        if (known := self._groups.get(ref)) is None:
            group, revision = await self._resolve(Group, ref)
            known = KnownGroup(group, KeyAt(keys.group(group.id), revision))
            if len(self._groups) >= MAX_REMEMBERED:
                self._groups.clear()
            # No compare notices that another group has taken a title.
            if ref in (group.name, group.id):
                self._groups[ref] = known
        return known

    async def add(
        self, group: str, direction: Direction, *, name: str | None = None, **settings: Unpack[RuleSettings]
    ) -> Rule:
        """A new rule of `group`. Without a `name` its id serves.

        Raises NotFound (the groups), Taken (the name), Invalid.
        """
        return (await self.add_all(group, direction, [settings], name=name))[0]

    async def add_all(
        self, group: str, direction: Direction, rules: Sequence[RuleSettings], *, name: str | None = None
    ) -> Sequence[Rule]:
        """As `add`, for all of several rules or none. Their names are `name`, `name:2` and so on."""
        if len(rules) > MAX_AT_ONCE:
            raise Invalid(
                f"these are {len(rules)} rules", f"add at most {MAX_AT_ONCE} at once, or use a range"
            )
        called = [None if name is None else numbered_name(rule_name(name), at) for at in range(len(rules))]

        async def make(failed: Failed) -> Plan[Sequence[Rule]]:
            forget(self._groups, failed)
            of = await self._group(group)
            for each in filter(None, called):
                await refuse_taken(self.store, of.group, each, failed)
            compares: list[Compare] = [of.unchanged]
            made = [
                await self._rule(of.group, direction, each, settings, compares)
                for each, settings in zip(called, rules, strict=True)
            ]
            more, writes = born(records_of_all(made))
            return Plan(made, (*compares, *more), writes)

        return await carry_out(self.store, make, f"rule {name or ''} of group {group!r}")

    async def _rule(
        self,
        of: Group,
        direction: Direction,
        name: str | None,
        settings: RuleSettings,
        compares: list[Compare],
    ) -> Rule:
        """Return a new rule, and add the `compares` of the groups that it refers to."""
        found = settings.copy()
        if (ref := settings.get("remote_group")) is not None:
            remote = await self._group(ref)
            found["remote_group"] = remote.id
            compares.append(remote.unchanged)
        if (ref := settings.get("address_group")) is not None:
            entries, revision = await self._resolve(AddressGroup, ref)
            found["address_group"] = entries.id
            compares.append(KeyAt(keys.address_group(entries.id), revision))
        id = names.new_id(of.id)
        return make_rule(found, id=id, name=name or id, group=of.id, direction=direction)

    async def list(self, group: str) -> list[Rule]:
        """Return all rules of a group, in the order in which they decide. Raises NotFound."""
        of, _ = await self._resolve(Group, group)
        return await rules_of(self.store, of.id)

    async def of_port(self, port: str) -> Sequence[Rule]:
        """The rules that pair policies gave a port of its own. Raises NotFound."""
        found, _ = await self._resolve(Port, port)
        return await rules_of(self.store, PERSONAL + found.id)

    async def remove(self, group: str, ref: str) -> Rule:
        """Remove a rule by its name or id. Raises NotFound, InUse for one of a pair policy."""

        async def make(failed: Failed) -> Plan[Rule]:
            rule, revision = await self._find(group, ref)
            if pair_policy(rule) is not None:
                raise InUse(
                    f"rule {rule.name!r} is part of a pair policy",
                    "'plait connect' and 'plait disconnect', with --forget or not, change the whole policy",
                )
            return plan_deletion(rule, revision)

        return await carry_out(self.store, make, f"rule {ref!r} of group {group!r}")

    async def remove_all(self, group: str, refs: Sequence[str]) -> Sequence[Rule]:
        """As `remove`, for several rules. A name also stands for `NAME:2` and so on."""
        rules = await self.list(group)
        numbered = {each.name for each in rules if first_name(each.name) in refs and not pair_policy(each)}
        known = {ref for each in rules for ref in (each.name, each.id)}
        firsts = {first_name(each) for each in numbered}
        wanted = dict.fromkeys(
            (*(ref for ref in refs if ref in known or ref not in firsts), *sorted(numbered))
        )
        return [await self.remove(group, ref) for ref in wanted]

    async def _find(self, of: str, ref: str) -> tuple[Rule, Revision]:
        """Return a rule of a group: one read by its id, two by its name. Raises NotFound."""
        is_remembered = of in self._groups
        known = await self._group(of)
        group = known.group
        by_name, by_id = keys.name(Rule.kind, group.id, checks.rule_name(ref)), keys.rule(group.id, ref)
        found = (await self.store.get([by_name, by_id, known.unchanged.key])).items
        if is_remembered and as_read(found, known.unchanged.key) != known.unchanged:
            self._groups.pop(of, None)
            return await self._find(of, ref)
        key = keys.rule(group.id, found[by_name].value.decode()) if by_name in found else by_id
        item = found.get(key) if key == by_id else await read_item(self.store, key)
        if item is None:
            raise NotFound(
                f"group {group.name!r} has no rule {ref!r}",
                f"'plait rule list {group.name}' shows those that it has",
                SoughtName(ref, [keys.name.prefix(Rule.kind, group.id)], group.project),
            )
        return decode(Rule, item.value), item.revision


async def rules_of(store: Store, group: str) -> list[Rule]:
    """Return all rules of the group with this id, in the order in which they decide."""
    return await rules_of_all(store, [group])


async def rules_of_all(store: Store, groups: Iterable[str]) -> list[Rule]:
    """As `rules_of`, for one group after the other."""
    return [
        rule
        for snapshot in await store.snapshots([keys.rule.prefix(group) for group in groups])
        for rule in sorted(
            decode_all(Rule, snapshot.items),
            key=lambda one: (one.direction, -one.priority, one.action, one.name),
        )
    ]


async def record_sources(store: Store, sources: Mapping[str, tuple[str, ...]]) -> None:
    """Give rules, which are named by their keys, other `sources`. Those that are gone are skipped."""

    async def make(portion: Sequence[str], failed: Failed) -> Plan[None]:
        found = (await store.get(portion)).items
        writes = [
            Put(key, encode(replace(decode(Rule, item.value), sources=sources[key])))
            for key, item in found.items()
        ]
        return Plan(None, [as_read(found, key) for key in found], writes)

    largest_bytes = _RULE_BYTES + max((len(json.encode(each)) for each in sources.values()), default=0)
    for portion in portions(list(sources), min(MAX_COMMIT_OPS, max(1, MAX_COMMIT_BYTES // largest_bytes))):
        await carry_out(store, partial(make, portion), "the sources of rules")


async def refuse_taken(store: Store, group: Group, name: str, failed: Failed) -> None:
    """Raises Taken if the last attempt failed at claiming a rule's name, and it is still claimed."""
    key = keys.name(Rule.kind, group.id, name)
    if key in failed and (await store.get([key])).items:
        raise Taken(
            f"group {group.name!r} has a rule {name!r} already", "choose another name, or remove that one"
        )
