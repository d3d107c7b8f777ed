"""Writing objects as a file that reads back as the same objects, and the JSON Schema of such files.

Editors complete and check files by the schema, which has only the proper name of each field.
"""

import re
from collections.abc import Iterable
from dataclasses import is_dataclass
from enum import StrEnum
from typing import Any

from plait.fields.table import REQUIRED, Field, fields_of, plain, stated
from plait.manifest.kinds.objects import ManifestObject, NamedObject, ObjectIndex
from plait.manifest.kinds.project import PARTS
from plait.manifest.text.reading import IGNORED

Schema = dict[str, Any]
_NULL = {"type": "null"}


def document(objects: Iterable[ManifestObject]) -> dict[str, Any]:
    """Return the objects as JSON has them: sorted, and without defaults."""
    return _sections(ObjectIndex(objects), "", "")


def _sections(world: ObjectIndex, of_kind: str, owner: str) -> dict[str, Any]:
    sections: dict[str, Any] = {}
    for name, kind in PARTS[of_kind].items():
        found = world.section(kind, owner)
        bodies = {label: _body(found[label], world) for label in sorted(found, key=_naturally)}
        if bodies and issubclass(kind, NamedObject):
            sections[name] = bodies
        elif bodies:
            sections[name] = bodies[""] if kind.is_single else list(bodies.values())
    return sections


def _body(thing: ManifestObject, world: ObjectIndex) -> Any:
    body = stated(thing.shortened(world)) | _sections(world, thing.kind, thing.label)
    return body[thing.shorthand] if list(body) == [thing.shorthand] else body


def _naturally(label: str) -> tuple[str, str]:
    """Return a key that sorts web-2 before web-10."""
    return re.sub("[0-9]+", lambda digits: digits[0].zfill(10), label), label


def schema() -> Schema:
    """Return the schema of a file, in draft 7, which all editors know."""
    kinds = [kind for parts in PARTS.values() for kind in parts.values()]
    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "A project of Plait, for 'plait apply'",
        "type": "object",
        "properties": _section_schemas(""),
        "patternProperties": {IGNORED.pattern: {}},
        "additionalProperties": False,
        "definitions": {kind.section: _object(kind) for kind in kinds},
    }


def _section_schemas(of_kind: str) -> dict[str, Schema]:
    return {name: {"description": kind.__doc__, **_section(kind)} for name, kind in PARTS[of_kind].items()}


def _section(kind: type[ManifestObject]) -> Schema:
    one = {"$ref": f"#/definitions/{kind.section}"}
    if issubclass(kind, NamedObject):
        return {"type": ["object", "null"], "additionalProperties": one}
    return {"anyOf": [one, _NULL] if kind.is_single else [{"type": "array", "items": one}, one, _NULL]}


def _object(kind: type[ManifestObject]) -> Schema:
    whole = _mapping(kind)
    whole["properties"] |= _section_schemas(kind.kind)
    if issubclass(kind, NamedObject) and not whole["required"]:
        whole["type"] = ["object", "null"]
    return {"anyOf": [whole, whole["properties"][kind.shorthand]]} if kind.shorthand else whole


def _mapping(of: type) -> Schema:
    fields = fields_of(of)
    return {
        "type": "object",
        "properties": {name: _field(field) for name, field in fields.items()},
        "required": [name for name, field in fields.items() if field.default is REQUIRED],
        "additionalProperties": False,
    }


def _field(field: Field) -> Schema:
    one = _value(field)
    forms = [{"type": "array", "items": one}, one] if field.is_list or field.is_joined else [one]
    if field.default is REQUIRED:
        return {"description": field.help, "anyOf": forms}
    return {"description": field.help, "default": plain(field.default), "anyOf": [*forms, _NULL]}


def _value(field: Field) -> Schema:
    if is_dataclass(field.type):
        return _mapping(field.type)
    if issubclass(field.type, StrEnum):
        return {"enum": [str(each) for each in field.type]}
    if field.type is bool:
        return {"type": "boolean"}
    return {"type": "integer" if field.type is int and field.parse is None else ["string", "number"]}
