"""Writing objects as a file that reads back as the same objects."""

import re
from collections.abc import Iterable
from typing import Any

from plait.fields.table import stated
from plait.manifest.kinds.catalogue import PARTS
from plait.manifest.kinds.objects import NamedObject, Object, World


def document(objects: Iterable[Object]) -> dict[str, Any]:
    """Return the objects as JSON has them: sorted, and without defaults."""
    return _sections(World(objects), "", "")


def _sections(world: World, of_kind: str, owner: str) -> dict[str, Any]:
    sections: dict[str, Any] = {}
    for name, kind in PARTS[of_kind].items():
        found = world.section(kind, owner)
        bodies = {label: _body(found[label], world) for label in sorted(found, key=_naturally)}
        if bodies and issubclass(kind, NamedObject):
            sections[name] = bodies
        elif bodies:
            sections[name] = bodies[""] if kind.is_single else list(bodies.values())
    return sections


def _body(thing: Object, world: World) -> Any:
    body = stated(thing.shortened(world)) | _sections(world, thing.kind, thing.label)
    return body[thing.shorthand] if list(body) == [thing.shorthand] else body


def _naturally(label: str) -> tuple[str, str]:
    """Return a key that sorts web-2 before web-10."""
    return re.sub("[0-9]+", lambda digits: digits[0].zfill(10), label), label
