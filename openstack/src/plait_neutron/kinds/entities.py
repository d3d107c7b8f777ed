"""Plait's entities as specs: each with the ids that Neutron knows, in place of Plait's own.

So both sides are compared by all that Plait has, and a setting that was changed there by hand is restored.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any, TypeVar

import msgspec

from plait.intent import Intent
from plait.intent.lookup.names import Named, find_all, record_key
from plait.model.checks import MAX_TITLE
from plait.model.codec import decode
from plait.model.entities import DEFAULT_PROJECT
from plait.store.reads import read_all
from plait_neutron.sync.kind import Row

T = TypeVar("T")


async def named(plait: Intent, kind: type[Named], ids: Collection[str]) -> list[Named]:
    """Return the objects that exist, by their ids in Neutron."""
    return list((await find_all(plait.store, kind, plait.project, sorted(ids))).values())


async def neutron_ids(
    plait: Intent, kind: type[Named], ids: Iterable[str | None]
) -> Mapping[str | None, str]:
    """Return Neutron's ids of objects, by their ids in Plait."""
    wanted = {key: id for id in set(ids) if id is not None and (key := record_key(kind, id)) is not None}
    found = await read_all(plait.store, sorted(wanted))
    return {wanted[key]: decode(kind, item.value).name for key, item in found.items()}


def spec_of(thing: Named, **fields: Any) -> Named:
    """Return an object in the form of `wanted`. `fields` are those that refer to other objects."""
    return msgspec.structs.replace(thing, id=thing.name, project=DEFAULT_PROJECT, **fields)


def title(row: Row) -> str:
    """Return an object's name in Neutron as its title in Plait."""
    return "".join(each if each.isprintable() else " " for each in row["name"])[:MAX_TITLE]


def changes(before: T, after: T, settings: Iterable[str]) -> dict[str, Any]:
    """Return the settings that differ, as a method `set` takes them."""
    return {name: getattr(after, name) for name in settings if getattr(before, name) != getattr(after, name)}
