"""The operators' part of a store, in a form that two stores can be compared by. Pure.

Rule 1: objects are known by their names, so a change that was made in both stores is no difference.
Rule 2: containers and the objects of their labels don't count, because their hosts write them again.
Only an operator's settings on them do, and only while both stores have the object.
"""

import hashlib
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from plait.intent import domain_groups
from plait.model.entities import ATTACHED_DEVICE, DEFAULT_PROJECT, Port
from plait.model.routing.external import Publication
from plait.model.security.policy import CLOSED, PERSONAL, Group, Rule
from plait.model.services import Backend
from plait.store import keys
from plait.store.kinds import RecordKind, Trait, has_trait, kind_at

Policy = dict[str, str]
"""Digests by titles such as "rule db/sql". Settings that have their defaults have the digest ""."""
Fields = dict[str, Any]

HOST, CONFINEMENT, SETTINGS = "host ", "the confinement of ", "the settings of "
"""The beginnings of the titles of members, of their grants, and of the settings of rule 2."""

_NOT_CHOSEN = frozenset(
    {"id", "schema", "vni", "sequence", "slots", "barrier", "awaited", "chains", "lookups"}
    | {"labelled", "other_ports", "data_copies", "volumes", "of_engine", "held", "workloads"}
)
"""Fields that Plait allocates or maintains."""
_OF_ENGINES = frozenset({"namespace", "workload", "is_auxiliary", "declared", "is_declared", "orchestration"})
"""Fields that only the objects of rule 2 have."""
_OF_DOMAINS: Fields = {"ingress": "allow", "egress": "deny", "restrict_dns": True}
"""The settings that a label gives its group of domains."""
_DIGEST = re.compile("[0-9a-f]{16}")


def policy_of(records: Mapping[str, bytes]) -> Policy:
    """Return the policy in a store's records."""
    objects = list(_objects(records))
    by_id = {str(fields["id"]): fields for _, _, fields in objects if "id" in fields}
    names = {id: _name(fields) for id, fields in by_id.items()}
    policy = dict(_of_cluster(records))
    uses: dict[str, list[str]] = {}
    for _, kind, fields in objects:
        target = str(fields.get("port") or fields.get("service"))
        if _is_added_use(kind, fields, by_id.get(target, {})):
            chosen = {name: fields[name] for name in fields.keys() - _NOT_CHOSEN - {"name", "ips", "inside"}}
            uses.setdefault(target, []).append(digest(_with_names(chosen, names)))
    for key, kind, fields in objects:
        assert kind.type is not None
        if kind.type is Rule:
            fields.pop("sources", None)  # A command and a file may have made the same change.
        if kind.type is Rule and fields.get("name") == fields.get("id"):
            names[str(fields.get("id"))] = _described(_with_names(fields, names))
        path = [key.split("/")[at] for at in kind.fields.values()]
        title = f"{kind.type.kind} {'/'.join(names.get(part, part) for part in path)}"
        if _is_of_engine(fields) or (kind.type is Group and _is_of_domains(fields)):
            settings = _with_names(_settings(kind, fields, by_id), names)
            if added := uses.get(str(fields.get("id"))):
                settings["uses"] = sorted(added)
            policy[SETTINGS + title] = digest(settings) if settings else ""
        elif not _is_derived(kind, fields, by_id):
            # A group's containers are chosen, and those of other objects come from labels.
            ignored = _NOT_CHOSEN if kind.type is Group else _NOT_CHOSEN | {"containers"}
            policy[title] = digest(_with_names({f: fields[f] for f in fields.keys() - ignored}, names))
    return policy


def differences(ours: Policy, theirs: Policy) -> Iterator[str]:
    """Yield the titles of the objects that differ, sorted."""
    for title in sorted(ours.keys() | theirs.keys()):
        is_comparable = not title.startswith(SETTINGS) or (title in ours and title in theirs)
        if is_comparable and ours.get(title) != theirs.get(title):
            yield title


def ports_only_in(ours: Policy, theirs: Policy) -> list[str]:
    """Return the ports of rule 2 that `theirs` lacks, as NETWORK/NAME."""
    prefix = f"{SETTINGS}{Port.kind} "
    return sorted(title.removeprefix(prefix) for title in ours.keys() - theirs if title.startswith(prefix))


def without_defaults(policy: Policy) -> Policy:
    """Return the part that does not change when containers start and stop."""
    return {title: value for title, value in policy.items() if value}


def digest(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:16]


def _objects(records: Mapping[str, bytes]) -> Iterator[tuple[str, RecordKind, Fields]]:
    """Yield plain JSON, so that the fields of a newer version count, too."""
    for key, value in records.items():
        kind = kind_at(key) if has_trait(key, Trait.OF_PROJECT) else None
        if kind is None or kind.type is None or key.count("/") < kind.pattern.count("/"):
            continue
        if not key.startswith(keys.DOCKER) and "/health/" not in kind.pattern:
            with suppress(msgspec.DecodeError, UnicodeDecodeError):  # `plait audit` reports it.
                yield key, kind, msgspec.json.decode(value, type=Fields)


def _of_cluster(records: Mapping[str, bytes]) -> Iterator[tuple[str, str]]:
    for key, value in records.items():
        if key.startswith(keys.ADMITTED):
            yield HOST + key.removeprefix(keys.ADMITTED), "member"
            with suppress(msgspec.DecodeError, UnicodeDecodeError, KeyError):
                grants = msgspec.json.decode(value, type=Fields)["grants"]
                yield CONFINEMENT + key.removeprefix(keys.ADMITTED), digest(grants)
        elif key.startswith(keys.API_TOKENS):
            yield f"API token {key.removeprefix(keys.API_TOKENS)}", digest(value)
        elif key.startswith(keys.BGP_NEIGHBOURS):
            yield f"BGP neighbor {key.removeprefix(keys.BGP_NEIGHBOURS)}", digest(value)
        elif key.startswith(keys.SECRETS):
            yield f"the secret for {key.removeprefix(keys.SECRETS)}", digest(value)
        elif key == keys.RESERVED_PORTS:
            yield "the reserved ports", digest(value)


def _name(fields: Fields) -> str:
    name, project = fields.get("name") or fields["id"], fields.get("project", DEFAULT_PROJECT)
    return str(name) if project == DEFAULT_PROJECT else f"{project}/{name}"


def _described(rule: Fields) -> str:
    """Return a name for a rule without one, like "(direction=ingress protocol=tcp ports=80)"."""

    def text(value: object) -> str:
        return "-".join(dict.fromkeys(map(str, value))) if isinstance(value, list) else str(value)

    shown = (field for field in rule if field not in ("id", "name", "group", "schema"))
    return f"({' '.join(f'{field}={text(rule[field])}' for field in shown)})"


def _is_of_engine(fields: Fields) -> bool:
    """A starting container's port has only the name of its device to show that."""
    return not _OF_ENGINES.isdisjoint(fields) or bool(ATTACHED_DEVICE.fullmatch(str(fields.get("device"))))


def _is_derived(kind: RecordKind, fields: Fields, by_id: Mapping[str, Fields]) -> bool:
    """Whether an object comes and goes with a container, although none of its own fields shows that."""
    if kind.type in (Backend, Publication):
        target = by_id.get(str(fields.get("port") or fields.get("service")), {})
        return _is_of_engine(target)
    if kind.type is Group:
        return _is_internal(fields)
    group, name = by_id.get(str(fields.get("group")), {}), str(fields.get("name"))
    is_of_label = _is_of_domains(group) and name != fields.get("id") and bool(_DIGEST.fullmatch(name))
    return is_of_label or group.get("name") == CLOSED


def _is_of_domains(group: Fields) -> bool:
    """Whether a group is one of `plait.domains`, and no file describes it."""
    return str(group.get("name")).startswith(domain_groups.PREFIX) and not group.get("is_kept")


def _is_added_use(kind: RecordKind, fields: Fields, target: Fields) -> bool:
    """Whether an operator has made a container a backend, or has published it or its service on all hosts."""
    if kind.type not in (Backend, Publication) or not ("workload" in target or "declared" in target):
        return False
    return not ("declared" in fields or "host" in fields or str(fields.get("name")).startswith("label-"))


def _is_internal(group: Fields) -> bool:
    return group.get("name") == CLOSED or str(group.get("id")).startswith(PERSONAL)


def _settings(kind: RecordKind, fields: Fields, by_id: Mapping[str, Fields]) -> Fields:
    """Return an operator's settings of an engine's object."""
    if kind.type is Group:
        chosen = {*fields, *_OF_DOMAINS} - _NOT_CHOSEN - {"name", "project"}
        return {name: fields.get(name) for name in chosen if fields.get(name) != _OF_DOMAINS.get(name)}
    if kind.type is not Port:
        return {name: value for name, value in fields.items() if name.startswith("own_") and value}
    if "pod" in fields or "is_auxiliary" in fields:
        return {}
    groups = sorted(
        _name(group)
        for id in fields.get("groups", ())
        if (group := by_id.get(id)) and id not in fields.get("labelled", ())
        if not _is_internal(group) and fields.get("workload") not in group.get("containers", ())
    )
    settings = {"groups": groups, "is_disabled": fields.get("enabled") is False}
    settings |= {"may_spoof": fields.get("security") is False}
    settings |= {name: fields.get(name) for name in ("address_pairs", "qos")}
    return {name: value for name, value in settings.items() if value}


def _with_names(value: Any, names: Mapping[str, str]) -> Any:
    match value:
        case str():
            return names.get(value, value)
        case list():
            return [_with_names(item, names) for item in value]
        case dict():
            return {field: _with_names(item, names) for field, item in value.items()}
    return value
