"""`plait mirror`, and its REST resources."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from plait.api.resource import ApiExtension, P, collection
from plait.features.mirrors.fields import MirrorFields, MirrorRow, mirror_rows
from plait.features.mirrors.model import Mirror
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, UsageError
from plait.operations.results import Columns, Result

if TYPE_CHECKING:
    from plait.api.access.audit import Edit

LIST = ListOf(
    MirrorRow,
    Columns(
        ("name", "ports", "networks", "direction", "to", "collector", "enabled"),
        wide=("vni", "id"),
    ),
)

mirror = Operations(
    "mirror",
    "Manage port mirrors, which copy the packets of ports to another port or a collector.",
    "MIRROR is a name or an id.",
)
MIRRORS = Collection(mirror, Mirror, lambda intent: intent.mirrors, mirror_rows, MirrorRow)


@mirror.operation(
    "create",
    "plait mirror create watch --port web-1 --to ids",
    "plait mirror create audit --network web --direction ingress --collector erspan://192.0.2.9/7",
)
@click.argument("name")
@create_flags(MirrorFields, "port network direction to collector enabled")
async def create(context: Context, name: str, settings: Settings) -> Result[MirrorRow]:
    """Create a mirror."""
    if settings.keys().isdisjoint(("ports", "networks")):
        raise UsageError("the mirror has no source", "give --port or --network")
    if settings.keys().isdisjoint(("to", "collector")):
        raise UsageError("the mirror has no destination", "give --to or --collector")
    made = await context.intent.mirrors.create(name, **await _with_port_ids(context, settings))
    return await MIRRORS.named(context, made)


@replaces_lists(MIRRORS.read)
@mirror.operation("set", "plait mirror set watch --port web-1 --port web-2")
@MIRRORS.argument
@set_flags(MirrorFields, "port network direction to collector enabled no-ports no-networks")
async def set_(context: Context, mirror: str, settings: Settings) -> Result[MirrorRow]:
    """Change a mirror. A repeatable option replaces the whole list."""
    if not settings:
        raise UsageError("nothing to change", "give --name or another option")
    changed = await context.intent.mirrors.set(mirror, **await _with_port_ids(context, settings))
    return await MIRRORS.named(context, changed)


async def _with_port_ids(context: Context, settings: Settings) -> Settings:
    """Return the settings with all ports of the containers that they name as sources."""
    lookup, found = context.intent.lookup, dict(settings)
    if settings.get("ports"):
        found["ports"] = tuple(each.id for each in await lookup.all_ports(settings["ports"]))
    if settings.get("to"):
        found["to"] = (await lookup.one(settings["to"])).id
    return found


MIRRORS.plain_list("List the project's mirrors.", LIST, "plait mirror list")
MIRRORS.plain_show("Show one mirror.", "plait mirror show watch")
MIRRORS.plain_delete("Delete mirrors.", "plait mirror delete watch")


def _privileges(edit: "Edit") -> Iterator[str]:
    if isinstance(edit.thing, Mirror) and edit.sets("collector"):
        yield "mirror packets to a collector"


API = ApiExtension([*collection(P + "/mirrors/{mirror}", mirror)], "export", _privileges)
