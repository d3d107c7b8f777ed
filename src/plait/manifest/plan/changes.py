"""The difference between actual and desired objects, with the traffic that it allows or blocks.

Each state of an object has facts that open or close. A change opens by an opening fact that it adds, and by a
closing fact that it removes. The facts are of one object, so another one may still stop the packets.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Literal, NamedTuple, NotRequired, TypedDict

from plait.fields.table import fields_of, plain, stated
from plait.intent import Intent, IntentError
from plait.manifest.kinds.endpoints import ANNEXES, BackendObject, PortObject
from plait.manifest.kinds.external import FloatingObject, PublishedObject
from plait.manifest.kinds.objects import ManifestObject, ObjectIndex, ObjectKey, Objects
from plait.manifest.kinds.policy import ConnectionObject, GroupObject, PrefixObject, RuleObject
from plait.manifest.kinds.project import RANK
from plait.manifest.kinds.topology import (
    GatewayObject,
    InterfaceObject,
    NetworkObject,
    PeerObject,
    RouteObject,
    SubnetObject,
)
from plait.manifest.plan.desired import DesiredState
from plait.manifest.plan.rule_sources import files_among
from plait.manifest.plan.warnings import warnings
from plait.manifest.text.reading import Entry, Statement
from plait.model.checks import Invalid
from plait.model.routing.topology import span
from plait.model.security.policy import Action
from plait.model.security.verdict import allows_egress_to_all

_BARRIERS = (RuleObject, PrefixObject, ConnectionObject)
"""The kinds that close by their existence. Closing facts of other kinds only restrict their own packets."""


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
    """An object that is not removed, or its `field` that is not reset, although the files do not have it.

    `source`: the other file that has written a rule.
    """

    reason: str
    field: NotRequired[str]
    value: NotRequired[Any]
    source: NotRequired[str]
    matches: NotRequired[str]


class Expectation(TypedDict):
    """An expectation at a `place` in the files. `failure`: a connection that contradicts it."""

    place: str
    text: str
    failure: str | None


class CutConnection(TypedDict):
    """Recorded connections that would not pass. `seen`: their number. `last`: the time of the last one."""

    source: str
    destination: str
    protocol: str
    ports: str | None
    seen: int
    last: str
    reason: str


class Report(TypedDict):
    """The result of applying files. `unchanged` counts their objects that were as described already.

    `disturbance`: a connection that is opened or cut for a moment, because the change needs several commits.
    `unconfirmed`: hosts that did not confirm the new groups of ports in time, so they may have lost packets.
    `readdressed`: the addresses that ports on hosts lose. `warnings`: statements that are probably mistakes.
    `expectations`: those of the files, if they have any. `cut`: the result of `plait diff --traffic`.
    """

    changes: list[Change]
    kept: list[Kept]
    unchanged: int
    commits: int
    disturbance: str | None
    unconfirmed: list[str]
    readdressed: list[str]
    warnings: list[str]
    expectations: NotRequired[list[Expectation]]
    cut: NotRequired[list[CutConnection]]


def differing_keys(actual: Objects, wanted: Objects) -> list[ObjectKey]:
    """Return the objects to create, change or delete: by kind, then in the order of the files."""
    found = (key for key in {**wanted, **actual} if actual.get(key) != wanted.get(key))
    return sorted(found, key=lambda key: RANK[key.kind])


def report(actual: Objects, desired: DesiredState) -> Report:
    """Return the difference, before anything is committed."""
    keys = differing_keys(actual, desired.objects)
    old, new = ObjectIndex(actual.values()), ObjectIndex(desired.objects.values())
    changes, effects = [], TrafficEffects(old, new)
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
        kept=[
            *_kept_fields(desired),
            *(_kept(desired.objects[key], why) for key, why in desired.kept.items()),
        ],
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


def key_of(subject: Subject) -> ObjectKey:
    return ObjectKey(subject["kind"], subject["name"], subject["owner"])


def _add_effects(
    change: Change, before: ManifestObject | None, after: ManifestObject | None, effects: "TrafficEffects"
) -> None:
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


def _lost_addresses(before: ManifestObject, after: ManifestObject | None) -> list[str]:
    staying = () if after is None else set(after.claims())
    return [value for network, value in before.claims() if network and (network, value) not in staying]


def _readdressed(key: ObjectKey, old: ObjectIndex, wanted: Objects) -> Iterator[str]:
    ports = old.section(PortObject)
    if key.kind == PortObject.kind and key in wanted and (port := ports.get(key.name)) is not None:
        host = ports.get(port.parent or "", port).host
        lost = [each for each in _lost_addresses(port, wanted[key]) if each in (port.addresses or ())]
        if host is not None and lost:
            yield f"{key} on host {host} loses {' and '.join(lost)}"


def _kept(thing: ManifestObject, reason: str) -> Kept:
    kept = Kept(kind=thing.kind, name=thing.label, owner=thing.owner, reason=reason)
    if isinstance(thing, RuleObject):
        kept["matches"] = thing.effect
        if files := files_among(thing.sources):
            kept["source"] = files[-1]
    return kept


def _kept_fields(desired: DesiredState) -> Iterator[Kept]:
    for key, names in desired.kept_fields.items():
        thing = desired.objects[key]
        for name in names:
            reason = f"the files do not have it; '{name}: null' resets it"
            kept = Kept(kind=key.kind, name=key.name, owner=key.owner, reason=reason, field=name)
            if name not in ANNEXES:  # They have secrets, and the output of `apply` goes into logs.
                kept["value"] = plain(getattr(thing, fields_of(type(thing))[name].attribute))
            yield kept


def _unlike(one: ManifestObject, other: ManifestObject) -> dict[str, Any]:
    return {
        name: plain(value)
        for name, field in fields_of(type(one)).items()
        if (value := getattr(one, field.attribute)) != getattr(other, field.attribute)
    }


class SubnetGrowth(NamedTuple):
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


def growths(statements: Sequence[Entry], actual: Objects) -> list[SubnetGrowth]:
    """Return the new subnets of the files that contain exactly one stored subnet, which the files lack."""
    stated = [
        (each.object, each)
        for each in statements
        if isinstance(each, Statement) and isinstance(each.object, SubnetObject)
    ]
    keys = {subnet.key for subnet, _ in stated}
    lacking = ObjectIndex(
        each for key, each in actual.items() if key.kind == SubnetObject.kind and key not in keys
    )
    found = []
    for subnet, statement in stated:
        others = lacking.section(SubnetObject, subnet.owner).values() if subnet.key not in actual else ()
        inside = [each for each in others if span(subnet.prefix).covers(span(each.prefix))]
        if len(inside) == 1:
            del lacking.section(SubnetObject, subnet.owner)[inside[0].prefix]
            found.append(SubnetGrowth(inside[0], subnet, statement))
    return found


def add_growths(report: Report, grown: Sequence[SubnetGrowth]) -> None:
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


class _TrafficFact(NamedTuple):
    opens: bool
    text: str


class TrafficEffects:
    """The effects of changes from the `old` objects to the `new` ones."""

    def __init__(self, old: ObjectIndex, new: ObjectIndex) -> None:
        self._old, self._new = _PolicyState(old), _PolicyState(new)

    def of(self, before: ManifestObject | None, after: ManifestObject | None) -> tuple[list[str], list[str]]:
        """Return sentences without a subject: those that open, and those that close."""
        old = [] if before is None else list(self._old.facts(before))
        new = [] if after is None else list(self._new.facts(after))
        if isinstance(before, PortObject) and isinstance(after, PortObject):
            old += (*_place(before), *self._restrictions(before, after))
            new += _place(after)
            new += (_TrafficFact(True, f"gets {each}") for each in _new_addresses(before, after))
        elif isinstance(before, PortObject):
            old = []
        thing = before or after
        is_barrier = thing is not None and (isinstance(thing, _BARRIERS) or thing.closes is not None)
        if (before is None or after is None) and not is_barrier:
            old, new = ([each for each in facts if each.opens] for facts in (old, new))
        changed = [each for each in new if each not in old]
        changed += (_TrafficFact(not each.opens, f"no longer {each.text}") for each in old if each not in new)
        return [each.text for each in changed if each.opens], [
            each.text for each in changed if not each.opens
        ]

    def _restrictions(self, before: PortObject, after: PortObject) -> Iterator[_TrafficFact]:
        """Yield the groups that a port leaves, if they deny packets that its other groups do not."""
        others = [self._new.groups[name] for name in after.groups]
        for name in before.groups:
            group = self._old.groups[name]
            is_stricter = others and any(
                getattr(group, way) is Action.DENY
                and all(getattr(each, way) is Action.ALLOW for each in others)
                for way in ("ingress", "egress")
            )
            if name not in after.groups and (is_stricter or group.key in self._old.denying):
                yield _TrafficFact(False, f"has its packets denied by group {name}")


def _place(port: PortObject) -> Iterator[_TrafficFact]:
    yield _TrafficFact(True, f"belongs to network {port.network}")
    yield from (_TrafficFact(True, f"belongs to group {name}") for name in port.groups)
    yield from (_TrafficFact(True, f"sends from {pair}") for pair in port.address_pairs)


def _new_addresses(before: PortObject, after: PortObject) -> Iterator[str]:
    yield from (f"address {each}" for each in after.addresses or () if each not in (before.addresses or ()))
    yield from (f"an address of {prefix}" for prefix in after.subnets)


class _PolicyState:
    """The objects before or after the change. `allowing` and `denying`: those that such rules refer to."""

    def __init__(self, world: ObjectIndex) -> None:
        self._world = world
        self.groups = world.section(GroupObject)
        self.allowing: set[ObjectKey] = set()
        self.denying: set[ObjectKey] = set()
        self._published = {each.service for each in world.section(PublishedObject).values()}
        for each in world:
            if isinstance(each, RuleObject):
                (self.allowing if each.action is Action.ALLOW else self.denying).update(each.needs)
            elif isinstance(each, ConnectionObject) and each.disconnect:
                self.denying.update(each.needs)

    def facts(self, thing: ManifestObject) -> Iterator[_TrafficFact]:
        if not getattr(thing, "enabled", True) and not thing.exposes:
            yield _TrafficFact(False, "drops all packets")
        yield from self._filters(thing)
        if thing.closes is not None:
            yield _TrafficFact(False, thing.closes)
        if (way := self._way(thing)) is not None:
            yield _TrafficFact(True, way)

    def _filters(self, thing: ManifestObject) -> Iterator[_TrafficFact]:
        match thing:
            case RuleObject():
                yield _TrafficFact(thing.action is Action.ALLOW, thing.effect)
            case GroupObject():
                if thing.ingress is Action.ALLOW:
                    yield _TrafficFact(True, "allows incoming packets that no rule matches")
                if thing.egress is Action.DENY:
                    yield _TrafficFact(False, "denies outgoing packets that no rule matches")
                yield from (_TrafficFact(True, f"lets its members resolve {name}") for name in thing.lookups)
                if thing.restrict_dns or (thing.may_restrict_dns and self._is_enclosed(thing)):
                    yield _TrafficFact(False, "refuses DNS names that no rule allows")
                yield from (_TrafficFact(False, f"filters container {each}") for each in thing.containers)
                if thing.isolated:
                    yield _TrafficFact(False, "isolates its members from each other")
            case PrefixObject():
                if ObjectKey(thing.part_of, thing.owner) in self.allowing:
                    yield _TrafficFact(True, f"counts for the rules that allow addresses {thing.owner}")
                if ObjectKey(thing.part_of, thing.owner) in self.denying:
                    yield _TrafficFact(False, f"counts for the rules that deny addresses {thing.owner}")
            case ConnectionObject():
                yield _TrafficFact(
                    bool(thing.connect), f"{'connects' if thing.connect else 'separates'} the two"
                )
                yield from (
                    _TrafficFact(True, f"lets {each} send to the other") for each in thing.egress or ()
                )
            case PortObject() if not thing.port_security:
                yield _TrafficFact(True, "passes every packet, as a port without port security does")
            case PortObject() if not thing.groups and self.groups:
                yield _TrafficFact(True, "passes every packet, as a port in no group does")
            case PortObject() if thing.groups:
                yield _TrafficFact(False, "filters packets")
            case NetworkObject(internal=True):
                yield _TrafficFact(False, "keeps all packets inside")

    def _is_enclosed(self, group: GroupObject) -> bool:
        rules = self._world.section(RuleObject, group.name).values()
        return not allows_egress_to_all(rule.record for rule in rules)

    def _way(self, thing: ManifestObject) -> str | None:
        match thing:
            case NetworkObject() if thing.places:
                return f"joins the physical network {', '.join(thing.places)}"
            case InterfaceObject():
                return f"routes to and from {thing.subnet}"
            case PeerObject():
                return f"routes to and from the subnets of {thing.router}"
            case GatewayObject():
                return f"routes to and from the external network {thing.network}"
            case RouteObject():
                return f"routes {thing.prefix} to {thing.via or ', '.join(thing.next_hops)}"
            case FloatingObject() if thing.port is not None:
                return f"forwards {thing.address or 'an address'} of {thing.network} to port {thing.port}"
            case PublishedObject():
                target = f"port {thing.port}" if thing.port else f"service {thing.service}"
                return f"forwards {thing.number} from outside to {target}"
            case BackendObject() if thing.owner in self._published and not thing.drain:
                return "receives connections from outside"
        return thing.opens
