"""`plait addresses`: address groups, named sets of prefixes for rules."""

from collections.abc import Sequence
from typing import TextIO, TypedDict

import click
from msgspec import UNSET

from plait.cli import batch
from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import title_option
from plait.cli.rendering.output import Columns
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.lookup import listing
from plait.model.policy import AddressGroup
from plait.store import keys
from plait.store.api import Reader

KIND = "address-group"


class AddressGroupRow(TypedDict):
    """A named set of prefixes."""

    name: str
    title: str | None
    id: str
    project: str


class AddressGroupDetails(AddressGroupRow):
    """An address group with its prefixes."""

    prefixes: list[str]


LIST = ListOf(AddressGroupRow, Columns(("name", "id")))


@click.group()
def addresses() -> None:
    """Manage address groups: named sets of prefixes that rules can refer to.

    GROUP is a name or an id.
    """


@addresses.command(epilog=examples("plait addresses create office 198.51.100.0/24 2001:db8::/48"))
@shared_options
@click.argument("name")
@click.argument("prefixes", metavar="[PREFIX...]", nargs=-1)
@title_option
@answers(AddressGroupDetails)
@click.pass_obj
def create(session: Session, name: str, prefixes: tuple[str, ...], title: str | None) -> None:
    """Create an address group, optionally with its first prefixes."""

    async def work(intent: Intent) -> AddressGroupDetails:
        return await _row(intent, await intent.address_groups.create(name, prefixes, title=title or ""))

    session.printer.name(session.run(work))


@addresses.command(name="list", epilog=examples("plait addresses list"))
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List the project's address groups."""

    async def work(store: Reader, project: str | None) -> list[AddressGroupRow]:
        found = await listing.things(store, AddressGroup, keys.ADDRESS_GROUPS, project)
        return [_short(each) for each in found]

    async def of_page(intent: Intent, groups: Sequence[AddressGroup]) -> list[AddressGroupRow]:
        return [_short(each) for each in groups]

    listed.pages = Pages(lambda walk: walk.by_name(AddressGroup), of_page)
    listed.read(work)


@addresses.command(epilog=examples("plait addresses show office"))
@shared_options
@click.argument("group", shell_complete=names_of(KIND))
@answers(AddressGroupDetails)
@click.pass_obj
def show(session: Session, group: str) -> None:
    """Show an address group with its prefixes."""

    async def work(intent: Intent) -> AddressGroupDetails:
        return await _row(intent, await intent.address_groups.get(group))

    session.printer.show(session.run(work))


@addresses.command(name="set", epilog=examples("plait addresses set office --name berlin"))
@shared_options
@click.argument("group", shell_complete=names_of(KIND))
@click.option("--name", metavar="NAME", help="New name.")
@title_option
@answers(AddressGroupRow)
@click.pass_obj
def set_(session: Session, group: str, name: str | None, title: str | None) -> None:
    """Change an address group."""
    if name is None and title is None:
        raise click.UsageError("nothing to change: give --name or --title")

    async def work(intent: Intent) -> AddressGroupRow:
        changed = await intent.address_groups.set(
            group, name=UNSET if name is None else name, title=UNSET if title is None else title
        )
        return _short(changed)

    session.printer.name(session.run(work))


@addresses.command(epilog=examples("plait addresses delete office"))
@shared_options
@click.argument("groups", metavar="GROUP...", nargs=-1, required=True, shell_complete=names_of(KIND))
@answers(list[AddressGroupRow])
@click.pass_obj
def delete(session: Session, groups: tuple[str, ...]) -> None:
    """Delete address groups that no rule refers to."""

    async def work(intent: Intent) -> list[AddressGroupRow]:
        found = [await intent.address_groups.get(each) for each in dict.fromkeys(groups)]
        return [_short(await intent.address_groups.delete(each.id)) for each in found]

    session.printer.deleted("address group", session.run(work))


@addresses.command(
    epilog=examples("plait addresses add office 192.0.2.7", "plait addresses add blocked --from prefixes.txt")
)
@shared_options
@click.argument("group", shell_complete=names_of(KIND))
@click.argument("prefixes", metavar="[PREFIX...]", nargs=-1)
@batch.from_option
@answers(batch.Counts)
@click.pass_obj
def add(session: Session, group: str, prefixes: tuple[str, ...], lines: TextIO | None) -> None:
    """Add prefixes or addresses to an address group."""
    wanted = _named(prefixes, lines)

    async def work(intent: Intent) -> int:
        return await intent.address_groups.add(group, wanted)

    _print_counts(session, {"group": group, "added": session.run(work)})


@addresses.command(epilog=examples("plait addresses remove office 192.0.2.7"))
@shared_options
@click.argument("group", shell_complete=names_of(KIND))
@click.argument("prefixes", metavar="[PREFIX...]", nargs=-1)
@batch.from_option
@answers(batch.Counts)
@click.pass_obj
def remove(session: Session, group: str, prefixes: tuple[str, ...], lines: TextIO | None) -> None:
    """Remove prefixes from an address group."""
    wanted = _named(prefixes, lines)

    async def work(intent: Intent) -> int:
        return await intent.address_groups.remove(group, wanted)

    _print_counts(session, {"group": group, "removed": session.run(work)})


def _named(prefixes: tuple[str, ...], lines: TextIO | None) -> list[str]:
    return batch.named(
        prefixes, lines, missing="no prefix is named: give some, or a file of them with --from"
    )


def _print_counts(session: Session, counts: batch.Counts) -> None:
    batch.print_counts(session, counts, one="prefix", many="prefixes", of="address group")


def _short(group: AddressGroup) -> AddressGroupRow:
    return {"name": group.name, "title": group.title or None, "id": group.id, "project": group.project}


async def _row(intent: Intent, group: AddressGroup) -> AddressGroupDetails:
    return {**_short(group), "prefixes": await intent.address_groups.entries(group.id)}
