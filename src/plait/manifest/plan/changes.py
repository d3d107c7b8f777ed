"""The difference between actual and desired objects, as people and programs read it."""

from collections.abc import Iterator, Sequence
from typing import Any, Literal, NamedTuple, NotRequired, TypedDict

from plait.fields.table import fields_of, plain, stated
from plait.intent import Intent, IntentError
from plait.manifest.kinds.catalogue import RANK
from plait.manifest.kinds.networks import SubnetObject
from plait.manifest.kinds.objects import Key, Object, Objects, World
from plait.manifest.kinds.policy import RuleObject
from plait.manifest.kinds.ports import ANNEXES, PortObject
from plait.manifest.plan.desired import Desired
from plait.manifest.plan.effects import Effects
from plait.manifest.plan.warnings import warnings
from plait.manifest.text.reading import Blank, Statement
from plait.model.checks import Invalid
from plait.model.topology import span


class Subject(TypedDict):
    """An object. `owner` names the object that it is a part of, or is ""."""

    kind: str
    name: str
    owner: str


class Change(Subject):
    """The change of one object; `before` and `after` have the fields that differ.

    `is_replaced`: the update deletes the object and creates another. `matches`: the effect of a rule. `opens`
    and `closes`: the traffic that the change may allow or block.
    """

    action: Literal["create", "update", "delete"]
    before: dict[str, Any]
    after: dict[str, Any]
    is_replaced: NotRequired[bool]
    matches: NotRequired[str]
    opens: NotRequired[list[str]]
    closes: NotRequired[list[str]]
    lost_addresses: NotRequired[list[str]]


class Kept(Subject):
    """An object that is not removed, or its `field` that is not reset, although the files do not have it."""

    reason: str
    field: NotRequired[str]
    value: NotRequired[Any]
    matches: NotRequired[str]


class Report(TypedDict):
    """The result of applying files. `unchanged` counts their objects that were as described already.

    `disturbance`: a connection that is opened or cut for a moment, because the change needs several commits.
    `unconfirmed`: hosts that did not confirm the new groups of ports in time, so they may have lost packets.
    `readdressed`: the addresses that ports on hosts lose. `warnings`: statements that are probably mistakes.
    """

    changes: list[Change]
    kept: list[Kept]
    unchanged: int
    commits: int
    disturbance: str | None
    unconfirmed: list[str]
    readdressed: list[str]
    warnings: list[str]


def differing_keys(actual: Objects, wanted: Objects) -> list[Key]:
    """Return the objects to create, change or delete: by kind, then in the order of the files."""
    found = (key for key in {**wanted, **actual} if actual.get(key) != wanted.get(key))
    return sorted(found, key=lambda key: RANK[key.kind])


def report(actual: Objects, desired: Desired) -> Report:
    """Return the difference, before anything is committed."""
    keys = differing_keys(actual, desired.objects)
    old, new = World(actual.values()), World(desired.objects.values())
    changes, effects = [], Effects(old, new)
    for key in keys:
        change = Change(kind=key.kind, name=key.name, owner=key.owner, action="update", before={}, after={})
        before, after = actual.get(key), desired.objects.get(key)
        if before is not None and after is not None:
            change["before"], change["after"] = _unlike(before, after), _unlike(after, before)
        elif after is not None:
            change["action"], change["after"] = "create", stated(after.shortened(new))
        elif before is not None:
            change["action"], change["before"] = "delete", stated(before.shortened(old))
        _add_effects(change, before, after, effects)
        changes.append(change)
    return Report(
        changes=changes,
        kept=[*_kept_fields(desired), *(_kept(actual[key], reason) for key, reason in desired.kept.items())],
        unchanged=len(desired.statements.keys() - keys),
        commits=0,
        disturbance=None,
        unconfirmed=[],
        readdressed=[text for key in keys for text in _readdressed(key, old, desired.objects)],
        warnings=list(warnings(desired, new)),
    )


def is_destructive(change: Change) -> bool:
    """Whether a change deletes an object, removes an address, or replaces a port."""
    is_new_port = change.get("is_replaced", False) and change["kind"] == PortObject.kind
    return change["action"] == "delete" or "lost_addresses" in change or is_new_port


def key_of(subject: Subject) -> Key:
    return Key(subject["kind"], subject["name"], subject["owner"])


def _add_effects(change: Change, before: Object | None, after: Object | None, effects: Effects) -> None:
    if before is not None and after is not None and not after.can_update(before):
        change["is_replaced"] = True
    if isinstance(rule := after or before, RuleObject):
        change["matches"] = rule.effect
    opens, closes = effects.of(before, after)
    if opens:
        change["opens"] = opens
    if closes:
        change["closes"] = closes
    if before is not None and (lost := _lost_addresses(before, after)):
        change["lost_addresses"] = lost


def _lost_addresses(before: Object, after: Object | None) -> list[str]:
    staying = () if after is None else set(after.claims())
    return [value for network, value in before.claims() if network and (network, value) not in staying]


def _readdressed(key: Key, old: World, wanted: Objects) -> Iterator[str]:
    ports = old.section(PortObject)
    if key.kind == PortObject.kind and key in wanted and (port := ports.get(key.name)) is not None:
        host = ports.get(port.parent or "", port).host
        lost = [each for each in _lost_addresses(port, wanted[key]) if each in (port.addresses or ())]
        if host is not None and lost:
            yield f"{key} on host {host} loses {' and '.join(lost)}"


def _kept(thing: Object, reason: str) -> Kept:
    kept = Kept(kind=thing.kind, name=thing.label, owner=thing.owner, reason=reason)
    if isinstance(thing, RuleObject):
        kept["matches"] = thing.effect
    return kept


def _kept_fields(desired: Desired) -> Iterator[Kept]:
    for key, names in desired.kept_fields.items():
        thing = desired.objects[key]
        for name in names:
            reason = f"the files do not have it; '{name}: null' resets it"
            kept = Kept(kind=key.kind, name=key.name, owner=key.owner, reason=reason, field=name)
            if name not in ANNEXES:  # They have secrets, and the output of `apply` goes into logs.
                kept["value"] = plain(getattr(thing, fields_of(type(thing))[name].attribute))
            yield kept


def _unlike(one: Object, other: Object) -> dict[str, Any]:
    return {
        name: plain(value)
        for name, field in fields_of(type(one)).items()
        if (value := getattr(one, field.attribute)) != getattr(other, field.attribute)
    }


class Growth(NamedTuple):
    """A stored subnet, and the wider one that a statement has in its place.

    A subnet is known by its prefix, so it grows before the rest is planned.
    """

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
