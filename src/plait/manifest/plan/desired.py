"""The objects that a project is to have: those of the files, over those of the store.

Rule 1: an object, a field or an item of a list that the files leave out stays as it is. The exception
is a rule that one of the files has written (`rule_sources.py`). An interim value does not stay either.
Rule 2: pruning removes such objects, and gives such fields their defaults. Values that Plait chose stay.
Rule 3: an object that engines or Neutron manage stays, and so does everything that a remaining one needs.
Rule 4: everything that stays by rule 1 and that pruning would change is reported as kept.
Rule 5: a blank removes nothing: where it would, the files are refused.
Rule 6: the ports of running containers are in the groups that name them, and leave those that no longer do.
Rule 7: a port that another object owns is left to that object, and keeps nothing else from being pruned.
Rule 8: pruning takes a container out of a group that names it only if the files name it in another one.
"""

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import replace
from enum import Enum, auto
from typing import NamedTuple

from plait.fields.table import Field, fields_of
from plait.intent.errors import some
from plait.manifest.kinds.endpoints import PortObject
from plait.manifest.kinds.objects import ManifestObject, ObjectIndex, ObjectKey, Objects, owners_of_ports
from plait.manifest.kinds.policy import GroupObject, RuleObject
from plait.manifest.kinds.project import KINDS, PARTS, RANK, StoredProject
from plait.manifest.plan.rule_sources import RuleSources, source_of
from plait.manifest.text.reading import BlankKey, Entry, SourceFile, Statement, suggestion
from plait.model.checks import Invalid
from plait.model.compose.applications import Application
from plait.model.entities import Port

MAX_OBJECTS = 100_000
UNLISTED = "the files do not list it; --prune deletes it, and so does --prune-lists"
LEFT_OUT = "the files do not have it; --prune deletes it"
_MANAGED = "running endpoints, an engine or Neutron use it"


class Prune(Enum):
    """The extent of rule 2."""

    NOTHING = auto()
    LISTS = auto()  # items of the lists that the files give for an object
    PROJECT = auto()


class DesiredState(NamedTuple):
    """All objects, the statements of those in the files, and those that are reported as kept, and why.

    `kept_fields`: the fields of the files' objects that have other values than the files imply.
    `running`: the workloads of its ports and applications. `sources`: the new ones of stored rules, by key.
    """

    objects: Objects
    statements: Mapping[ObjectKey, Statement]
    kept: Mapping[ObjectKey, str]
    kept_fields: Mapping[ObjectKey, Sequence[str]] = {}
    running: Collection[str | None] = ()
    sources: Mapping[str, tuple[str, ...]] = {}


def desired(statements: Sequence[Entry], project: StoredProject, *, prune: Prune) -> DesiredState:
    """Return the desired objects of the project. Raises Misstated."""
    world = ObjectIndex(project.objects.values(), project.entities.own(Port))
    stated: dict[ObjectKey, Statement] = {}
    in_lists: set[ObjectKey] = set()
    kept_fields: dict[ObjectKey, Sequence[str]] = {}
    files = {entry.shown: entry for entry in statements if isinstance(entry, SourceFile)}
    for kind in KINDS:
        of_kind = [
            (thing, statement)
            for statement in statements
            if isinstance(statement, Statement) and type(statement.object) is kind
            for thing in _identified(statement, world, stated)
        ]
        for thing, statement in of_kind:
            _refuse_unknown(thing, statement, world)
            completed, inherited = _completed(thing, statement, world, project, prune=prune)
            if isinstance(completed, RuleObject):
                completed = replace(completed, sources=(source_of(files[statement.place.file]),))
            world.put(completed)
            if inherited:
                kept_fields[thing.key] = inherited
            for section, part in PARTS[thing.kind].items():
                if prune is Prune.PROJECT or section in statement.given:
                    items = world.section(part, thing.label)
                    if prune is Prune.NOTHING:
                        in_lists.update(each.key for each in items.values())
                    else:
                        items.clear()
    sources = RuleSources(files, stated, project)
    _drop_lacking_rules(sources, world, prune)
    objects = {
        each.key: each
        for each in world
        if each.key in stated
        or (prune is not Prune.PROJECT and each.leader not in stated and each.key not in project.owned)
    }
    kept = _kept(objects, project, world) | _left_out(objects, in_lists, project, world)
    objects = {key: objects[key] for key in stated} | objects | {key: project.objects[key] for key in kept}
    objects |= {key: project.objects[key] for key in project.owned - objects.keys()}
    _refuse_unnamed(objects, stated, project)
    objects |= _regrouped(objects, stated, project)
    objects |= sources.left_to_others(objects)
    _refuse_blanks([each for each in statements if isinstance(each, BlankKey)], project.objects, objects)
    running = {each.workload for each in project.containers.values()}
    running.update(one.workload(s.name) for one in project.entities.own(Application) for s in one.services)
    return DesiredState(objects, stated, kept, kept_fields, running, sources.changed())


def _drop_lacking_rules(sources: RuleSources, world: ObjectIndex, prune: Prune) -> None:
    """Raises Misstated for a rule whose source is in doubt, unless the user has asked for pruning."""
    lacking = sources.lacking()
    if prune is Prune.NOTHING and (doubtful := [(rule, place) for rule, place in lacking if place]):
        raise sources.refusal(doubtful)
    for rule, _ in lacking:
        world.section(RuleObject, rule.owner).pop(rule.label, None)


def _named_containers(objects: Iterable[ManifestObject]) -> set[str]:
    return {name for each in objects if isinstance(each, GroupObject) for name in each.containers}


def _refuse_unnamed(objects: Objects, stated: Mapping[ObjectKey, Statement], project: StoredProject) -> None:
    """Raise Misstated if pruning resets the `containers` of a group against rule 8."""
    named = _named_containers(objects[key] for key in stated)
    for key, statement in stated.items():
        before, after = project.objects.get(key), objects[key]
        if not isinstance(before, GroupObject) or "containers" in statement.given:
            continue
        if lost := sorted(set(before.containers) - _named_containers([after]) - named):
            raise statement.place.error(
                f"--prune would take {some('container', lost)} out of {key}, and so out of its filter",
                "list its 'containers', or write 'containers: []'",
            )


def _regrouped(
    objects: Objects, stated: Mapping[ObjectKey, Statement], project: StoredProject
) -> dict[ObjectKey, ManifestObject]:
    """Return the ports of containers with the groups of rule 6."""
    naming: defaultdict[str | None, set[str]] = defaultdict(set)
    for group in objects.values() if project.containers else ():
        for workload in group.containers if isinstance(group, GroupObject) else ():
            naming[workload].add(group.key.name)
    found: dict[ObjectKey, ManifestObject] = {}
    for key, record in project.containers.items():
        if isinstance(port := objects.get(key), PortObject):
            is_stated = key in stated and "groups" in stated[key].given
            former = set() if is_stated else {each.name for each in project.groups_naming(key)}
            found[key] = replace(
                port, groups=tuple(sorted(set(port.groups) - former | naming[record.workload]))
            )
    return found


def _refuse_blanks(blanks: Sequence[BlankKey], actual: Objects, wanted: Objects) -> None:
    deleted = {(key.kind, key.owner): key for key in actual if key not in wanted} if blanks else {}
    for blank in blanks:
        harm = [f"delete {deleted[each]}" for each in blank.sections if each in deleted]
        if blank.key is not None and blank.key in actual and actual[blank.key] != wanted[blank.key]:
            harm.append(f"reset {blank.key}")
        if harm:
            raise blank.place.error(f"nothing is described here, which would {harm[0]}", blank.way_out)


def _identified(
    statement: Statement, world: ObjectIndex, stated: dict[ObjectKey, Statement]
) -> list[ManifestObject]:
    """Return the objects of a statement, and note them as stated."""
    try:
        things = list(statement.object.identified(world))
    except Invalid as error:
        raise statement.error(error) from None
    for thing in things:
        if thing.key in stated:
            first = stated[thing.key].place
            raise statement.place.error(
                f"{thing.key} is in {first.file}:{first.line} already", "describe it once"
            )
        stated[thing.key] = statement
        world.stated.add(thing.key)
    if len(stated) > MAX_OBJECTS:
        raise statement.place.error(
            f"the files have more than {MAX_OBJECTS:,} objects", "apply fewer at once"
        )
    return things


def _refuse_unknown(thing: ManifestObject, statement: Statement, world: ObjectIndex) -> None:
    for key, field in thing.needs.items():
        if key not in world and key not in world.stated:
            way_out = (
                suggestion(key.name, world.section(KINDS[RANK[key.kind]]))
                or "describe it, or correct the name"
            )
            place = statement.given.get(field, statement.place)
            raise place.error(f"there is no {key.kind} {key.name!r} in the files or the project", way_out)


def _completed(
    thing: ManifestObject, statement: Statement, world: ObjectIndex, project: StoredProject, *, prune: Prune
) -> tuple[ManifestObject, list[str]]:
    """Return an object in canonical form, with the stored values of the fields that stay.

    The names that follow it are those of the fields among these that pruning resets.
    """
    before, written, staying = project.objects.get(thing.key), thing, []
    if before is not None:
        before = before.settled()
        resets = thing.is_whole or (prune is Prune.PROJECT and not project.is_tied(before))
        staying = _staying(thing, before, statement, resets=resets)
        thing = _inheriting(thing, before, (each for each in staying if not each.is_chosen))
        chosen = before.inheritance(thing, world)
        thing = _inheriting(thing, chosen, (each for each in staying if each.is_chosen))
    try:
        thing = thing.canonical(world)
    except Invalid as error:
        raise statement.error(error) from None
    pruned = {each.attribute for each in staying if each.is_pruned}
    short = thing.shortened(world) if pruned else thing
    return thing, [
        name
        for name, each in fields_of(type(thing)).items()
        if each.attribute in pruned and getattr(short, each.attribute) != getattr(written, each.attribute)
    ]


def _staying(
    thing: ManifestObject, before: ManifestObject, statement: Statement, *, resets: bool
) -> list[Field]:
    """Return the fields that keep their stored values. A `null` does not ask Plait to choose again."""
    left_out, changed = [], set()
    for name, field in fields_of(type(thing)).items():
        value = getattr(thing, field.attribute)
        is_given = value != field.default if field.is_chosen else name in statement.given
        if not is_given and not (resets and field.is_pruned):
            left_out.append(field)
        elif value != getattr(before, field.attribute):
            changed.add(name)
    return [each for each in left_out if changed.isdisjoint(each.follows)]


def _inheriting(thing: ManifestObject, before: ManifestObject, fields: Iterable[Field]) -> ManifestObject:
    values = {each.attribute: getattr(before, each.attribute) for each in fields}
    return (
        thing
        if all(getattr(thing, name) == value for name, value in values.items())
        else replace(thing, **values)
    )


def _left_out(
    objects: Objects, in_lists: Container[ObjectKey], project: StoredProject, world: ObjectIndex
) -> dict[ObjectKey, str]:
    """Return the objects of rule 4, each with the reason. An object includes its parts."""
    lacking = [
        key
        for key, each in objects.items()
        if key not in world.stated and (not key.owner or ObjectKey(each.part_of, key.owner) in world.stated)
    ]
    needed = _kept({key: objects[key] for key in world.stated}, project, world) if lacking else {}
    return {
        key: needed.get(key, UNLISTED) if key in in_lists else LEFT_OUT
        for key in lacking
        if key in in_lists or key not in needed
    }


def _kept(objects: Objects, project: StoredProject, world: ObjectIndex) -> dict[ObjectKey, str]:
    """Return the stored objects that rule 3 adds to `objects`, each with the reason."""
    if project.objects.keys() <= objects.keys():
        return {}
    managed = sorted(project.managed(world.stated) - objects.keys())
    kept = dict.fromkeys(managed, _MANAGED)
    pending = [*objects.values(), *(project.objects[key] for key in kept)]
    named = _named_containers(each for key, each in objects.items() if key in world.stated)
    moved = {key for key, port in project.containers.items() if port.workload in named}
    owners = owners_of_ports((*project.objects.values(), *objects.values()))
    for thing in pending:
        naming = project.groups_naming(thing.key) if thing.key in moved else ()
        needed = [owners.get(key, key) for key in thing.needs if not key.owner and key not in naming]
        needed += [
            each.key
            for part in PARTS[thing.kind].values()
            for each in world.section(part, thing.label).values()
            if thing.key not in world.stated
        ]
        for key in needed:
            if key not in objects and key not in kept and key not in project.owned:
                kept[key] = f"{thing.key} needs it"
                pending.append(project.objects[key])
    return kept
