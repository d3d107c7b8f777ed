"""`plait addresses`: address groups, named sets of prefixes for rules."""

import click

from plait.fields.policy import AddressGroupFields, AddressGroupRow, address_group_rows
from plait.intent import Intent
from plait.intent.lookup import listing
from plait.model.security.policy import AddressGroup
from plait.operations import batch
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags, set_flags
from plait.operations.operation import Context, Operations, UsageError
from plait.operations.results import Columns, Result, detailed, named
from plait.store import keys


class AddressGroupDetails(AddressGroupRow):
    """An address group with its prefixes."""

    prefixes: list[str]


LIST = ListOf(AddressGroupRow, Columns(("name", "id")))

addresses = Operations(
    "addresses",
    "Manage address groups: named sets of prefixes that rules can refer to.",
    "GROUP is a name or an id.",
)
GROUPS = Collection(
    addresses,
    AddressGroup,
    lambda intent: intent.address_groups,
    address_group_rows,
    AddressGroupRow,
    argument="group",
    noun="address group",
)
_prefixes_argument = click.argument("prefixes", metavar="[PREFIX...]", nargs=-1)
_PREFIXES = batch.MemberNouns(
    "prefix",
    "prefixes",
    of="address group",
    remedy="give some, or a file of them with --from",
)


@addresses.operation("create", "plait addresses create office 198.51.100.0/24 2001:db8::/48")
@click.argument("name")
@_prefixes_argument
@create_flags(AddressGroupFields)
async def create(
    context: Context, name: str, prefixes: tuple[str, ...], settings: Settings
) -> Result[AddressGroupDetails]:
    """Create an address group, optionally with its first prefixes."""
    made = await context.intent.address_groups.create(name, prefixes, **settings)
    return named(await _details(context.intent, made))


@addresses.operation("show", "plait addresses show office")
@GROUPS.argument
async def show(context: Context, group: str) -> Result[AddressGroupDetails]:
    """Show an address group with its prefixes."""
    return detailed(await _details(context.intent, await context.intent.address_groups.get(group)))


@addresses.operation("set", "plait addresses set office --name berlin")
@GROUPS.argument
@set_flags(AddressGroupFields)
async def set_(context: Context, group: str, settings: Settings) -> Result[AddressGroupRow]:
    """Change an address group."""
    if not settings:
        raise UsageError("nothing to change", "give --name or --title")
    return await GROUPS.named(context, await context.intent.address_groups.set(group, **settings))


GROUPS.plain_list(
    "List the project's address groups.",
    LIST,
    "plait addresses list",
    read=lambda store, project: listing.things(store, AddressGroup, keys.ADDRESS_GROUPS, project),
)
GROUPS.plain_delete("Delete address groups that no rule refers to.", "plait addresses delete office")


@addresses.operation(
    "add", "plait addresses add office 192.0.2.7", "plait addresses add blocked --from prefixes.txt"
)
@GROUPS.argument
@_prefixes_argument
@batch.from_option
async def add(
    context: Context, group: str, prefixes: tuple[str, ...], lines: list[str] | None
) -> Result[batch.Counts]:
    """Add prefixes or addresses to an address group."""
    added = await context.intent.address_groups.add(group, _PREFIXES.named(prefixes, lines))
    return _PREFIXES.counted({"group": group, "added": added})


@addresses.operation("remove", "plait addresses remove office 192.0.2.7")
@GROUPS.argument
@_prefixes_argument
@batch.from_option
async def remove(
    context: Context, group: str, prefixes: tuple[str, ...], lines: list[str] | None
) -> Result[batch.Counts]:
    """Remove prefixes from an address group."""
    removed = await context.intent.address_groups.remove(group, _PREFIXES.named(prefixes, lines))
    return _PREFIXES.counted({"group": group, "removed": removed})


async def _details(intent: Intent, group: AddressGroup) -> AddressGroupDetails:
    return {**await GROUPS.row(intent, group), "prefixes": await intent.address_groups.entries(group.id)}
