"""Orders in which the objects of a difference may be changed.

No order suits every change. If a rule is replaced by a wider one, the new rule has to come first; if a port
leaves a group that gains a rule, the port has to leave first. So there are several, and `traffic.py`
judges them.
"""

from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import NamedTuple

from plait.manifest.kinds.endpoints import BackendObject, PortObject, ServiceObject
from plait.manifest.kinds.objects import Entities, ManifestObject, ObjectKey, Objects
from plait.manifest.kinds.policy import ConnectionObject, GroupObject, PrefixObject, RuleObject
from plait.manifest.kinds.project import RANK
from plait.manifest.kinds.topology import (
    GatewayObject,
    InterfaceObject,
    PeerObject,
    RouteObject,
    SubnetObject,
)
from plait.manifest.plan.changes import differing_keys
from plait.model.entities import Port
from plait.model.security.policy import Action, Group, Rule


class PlanStep(NamedTuple):
    """The state that an object is to reach; None: deleted. An interim step is dropped if it is refused."""

    key: ObjectKey
    target: ManifestObject | None
    is_interim: bool = False


class Stage(Enum):
    PREPARE = auto()  # create objects that affect no packet yet
    HIDE = auto()  # delete floating IPs and published ports
    UNLINK = auto()  # delete interfaces, peerings, gateways and routes
    RETIRE = auto()  # delete ports and services, and subnets as soon as they are empty
    OPEN = auto()  # rules that let more pass
    JOIN = auto()  # ports enter their new groups, and stay in the old ones
    CHANGE = auto()  # ports and all else that stays
    CLOSE = auto()  # rules that let less pass
    LINK = auto()  # create interfaces, peerings, gateways and routes
    POPULATE = auto()  # create ports and services
    EXPOSE = auto()  # create floating IPs and published ports
    CLEAR = auto()  # delete objects that affect no packet any more


_POLICIES = (
    (Stage.CLOSE, Stage.CHANGE, Stage.OPEN),
    (Stage.OPEN, Stage.JOIN, Stage.CHANGE, Stage.CLOSE),
    (Stage.OPEN, Stage.CHANGE, Stage.CLOSE),
    (Stage.JOIN, Stage.CHANGE, Stage.OPEN, Stage.CLOSE),
    (Stage.OPEN, Stage.CLOSE, Stage.JOIN, Stage.CHANGE),
)
_REMOVALS = (Stage.HIDE, Stage.UNLINK, Stage.RETIRE)
_ADDITIONS = (Stage.LINK, Stage.POPULATE, Stage.EXPOSE)
_HANDOVER = (Stage.POPULATE, Stage.UNLINK, Stage.LINK, Stage.HIDE, Stage.EXPOSE, Stage.RETIRE)
_REGROUPING = (Stage.JOIN, Stage.OPEN, *_REMOVALS, Stage.CHANGE, Stage.CLOSE, *_ADDITIONS)
_ORDERS = (
    *((*_REMOVALS, *policy, *_ADDITIONS) for policy in _POLICIES),
    *((*policy, *_HANDOVER) for policy in _POLICIES[:2]),
    *((*_HANDOVER, *policy) for policy in _POLICIES[:2]),
    *((*policy, *_ADDITIONS, *_REMOVALS) for policy in _POLICIES[:2]),
    _REGROUPING,
)
"""The first closes before it opens, and is the one that is forced."""
PAUSES = (Stage.JOIN, Stage.OPEN, _REGROUPING[-1])
"""The stages of `regrouping_order` after which hosts have to catch up."""
_LINKS = (InterfaceObject, PeerObject, GatewayObject, RouteObject)
_ENDPOINTS = (PortObject, ServiceObject, BackendObject)

Order = dict[Stage, list[PlanStep]]
"""The steps of each stage."""


def orders(actual: Objects, wanted: Objects) -> Iterator[Order]:
    """Yield the different orders of the steps from `actual` to `wanted`."""
    stages = _stages(actual, wanted)
    for order in dict.fromkeys(tuple(stage for stage in order if stages[stage]) for order in _ORDERS):
        yield {stage: stages[stage] for stage in (Stage.PREPARE, *order, Stage.CLEAR)}


def regrouping_order(actual: Objects, wanted: Objects) -> Order:
    """Return the order that makes before it breaks; see `Regrouping`."""
    stages, first = _stages(actual, wanted), _first_groups(actual, wanted)
    for index, step in enumerate(stages[Stage.PREPARE]):
        if step.key in first and isinstance(step.target, GroupObject):
            stages[Stage.PREPARE][index] = PlanStep(step.key, step.target.opened())
            stages[Stage.CLOSE].append(step)
    return {stage: stages[stage] for stage in (Stage.PREPARE, *_REGROUPING, Stage.CLEAR)}


def _first_groups(actual: Objects, wanted: Objects) -> set[ObjectKey]:
    """Return the groups that are entered only by existing ports that had no group."""
    of_open, of_filtered = set[ObjectKey](), set[ObjectKey]()
    for key, before in actual.items():
        if isinstance(before, PortObject) and isinstance(after := wanted.get(key), PortObject):
            groups = (ObjectKey(GroupObject.kind, name) for name in after.groups)
            (of_filtered if before.groups else of_open).update(groups)
    return of_open - of_filtered


def _stages(actual: Objects, wanted: Objects) -> Order:
    stages: Order = {stage: [] for stage in Stage}
    denied = {
        each.addresses
        for each in (*actual.values(), *wanted.values())
        if isinstance(each, RuleObject) and each.action is Action.DENY
    }
    for key in differing_keys(actual, wanted):
        before, after = actual.get(key), wanted.get(key)
        stages[_stage(key, actual, wanted, denied)].append(PlanStep(key, after))
        if isinstance(before, PortObject) and isinstance(after, PortObject):
            both = tuple(sorted({*before.groups, *after.groups}))
            if both != before.groups:
                stages[Stage.JOIN].append(PlanStep(key, replace(before, groups=both), is_interim=True))
    for stage in (Stage.HIDE, Stage.UNLINK, Stage.RETIRE, Stage.CLEAR):
        stages[stage].reverse()
    for stage in (Stage.PREPARE, Stage.POPULATE, Stage.EXPOSE):
        stages[stage].sort(key=lambda step: (RANK[step.key.kind], not wanted[step.key].claims()))
    return stages


def _stage(key: ObjectKey, actual: Objects, wanted: Objects, denied: set[str | None]) -> Stage:
    """Return the stage of an object's step. `denied`: the address groups that denying rules refer to."""
    before, after = actual.get(key), wanted.get(key)
    thing = after or actual[key]
    owner = ObjectKey(thing.part_of, thing.owner)
    match thing:
        case ConnectionObject():
            allows = bool(thing.connect)
        case RuleObject() if owner in actual and owner in wanted:
            allows = thing.action is Action.ALLOW
        case PrefixObject() if owner in actual and owner in wanted:
            allows = thing.owner not in denied
        case GroupObject() if isinstance(before, GroupObject) and after is not None:
            allows = _strictness(thing) < _strictness(before)
        case _:
            return _structural_stage(thing, before, after)
    return Stage.OPEN if allows == (after is not None) else Stage.CLOSE


def _strictness(group: GroupObject) -> int:
    return group.isolated + group.may_restrict_dns + (group.ingress, group.egress).count(Action.DENY)


def _structural_stage(
    thing: ManifestObject, before: ManifestObject | None, after: ManifestObject | None
) -> Stage:
    if thing.exposes:
        return Stage.HIDE if after is None else Stage.EXPOSE
    if isinstance(thing, _LINKS):
        return Stage.UNLINK if after is None else Stage.LINK
    if after is None:
        return Stage.RETIRE if isinstance(thing, (*_ENDPOINTS, SubnetObject)) else Stage.CLEAR
    if isinstance(thing, PortObject) and before is not None:
        return Stage.CHANGE
    if isinstance(thing, _ENDPOINTS):
        return Stage.POPULATE
    is_switched = before is not None and getattr(before, "enabled", True) != getattr(after, "enabled", True)
    return Stage.CHANGE if is_switched else Stage.PREPARE


class HostPause(NamedTuple):
    """A wait between two commits, until the hosts of `groups` (ids) treat `ports` by their groups."""

    groups: Sequence[str]
    ports: Sequence[Port]


class Regrouping:
    """The ports that change groups from `actual` to `wanted`. Only those on `hosts` can be awaited.

    A host reads its own ports from the store, but learns the groups of other ports later, by announcements.
    So one commit that swaps the groups of two ports cuts them off from each other for a moment. The change
    makes before it breaks, and pauses for the hosts at each arrow:

        ports enter new groups -> rules open -> ports leave old groups, and the rest -> old groups are deleted

    A new group for unfiltered ports allows everything by default until the hosts know its members. Its record
    says so, because the next plan would otherwise keep that `ingress` if the files leave the field out.
    """

    def __init__(self, actual: Objects, wanted: Objects, hosts: Container[str | None]) -> None:
        self._hosts = hosts
        self._changed = {
            before.name: set(before.groups) ^ set(after.groups)
            for key, before in actual.items()
            if isinstance(before, PortObject)
            and isinstance(after := wanted.get(key), PortObject)
            and before.groups != after.groups
        }

    def ports(self, entities: Entities) -> list[Port]:
        """Return the records of those that can be awaited."""
        return [
            each for each in entities.own(Port) if each.name in self._changed and each.host in self._hosts
        ]

    def pause_at(self, entities: Entities) -> HostPause:
        """Return the pause for a state: for the ports' groups, and for those whose rules refer to them."""
        ports, names = self.ports(entities), entities.names(Group)
        changed = {name for port in ports for name in self._changed[port.name]}
        groups = {id for port in ports for id in port.groups}
        groups |= {id for id, name in names.items() if name in changed}
        groups |= {rule.group for rule in entities.all(Rule) if rule.remote_group in groups}
        return HostPause(sorted(groups), ports)
