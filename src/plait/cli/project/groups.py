"""`plait group`: security groups and their members."""

from collections.abc import Sequence
from typing import TextIO

import click
from msgspec import UNSET

from plait.cli import batch
from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import OneOf, title_option
from plait.cli.project.counters import counted, counters_option, with_counters
from plait.cli.rendering.container_ports import warn_of_lost_groups
from plait.cli.rendering.output import Columns
from plait.cli.rendering.rows import GroupRow, group_row
from plait.cli.rendering.rule_rows import RULE_COLUMNS, RuleRow, rule_rows
from plait.cli.session import Session, shared_options, socket_option
from plait.intent import Intent
from plait.intent.errors import some
from plait.intent.lookup import listing
from plait.intent.policy.groups import isolated_among
from plait.model.policy import Action, Group, Logged
from plait.store.api import Reader

LIST = ListOf(GroupRow, Columns(("name", "id", "ingress", "egress"), wide=("isolated", "stateful", "log")))
ACTIONS = OneOf(Action)
LOGGED = OneOf(Logged)


class GroupDetails(GroupRow):
    """A security group with the names of its ports, and its rules."""

    members: list[str]
    rules: list[RuleRow]


@click.group()
def group() -> None:
    """Manage security groups and their members.

    GROUP is a name or an id.
    """


@group.command(epilog=examples("plait group create web", "plait group create db --isolated --egress deny"))
@shared_options
@click.argument("name")
@click.option("--isolated", is_flag=True, help="Leave out the rule that lets members reach each other.")
@click.option(
    "--ingress",
    type=ACTIONS,
    default="deny",
    show_default=True,
    help="Action for incoming packets that no rule matches.",
)
@click.option(
    "--egress",
    type=ACTIONS,
    default="allow",
    show_default=True,
    help="Action for outgoing packets that no rule matches.",
)
@click.option(
    "--stateful/--stateless",
    default=True,
    help="Allow the replies of allowed connections, or filter each packet on its own [default: stateful].",
)
@click.option(
    "--log", type=LOGGED, help="Log the members' packets that get this verdict, whichever rule decides."
)
@title_option
@answers(GroupRow)
@click.pass_obj
def create(
    session: Session,
    name: str,
    *,
    isolated: bool,
    ingress: str,
    egress: str,
    stateful: bool,
    log: str | None,
    title: str | None,
) -> None:
    """Create a security group.

    By default, its members can reach each other, and all other incoming traffic is denied.
    """

    async def work(intent: Intent) -> GroupRow:
        return group_row(
            await intent.groups.create(
                name,
                isolated=isolated,
                ingress=Action(ingress),
                egress=Action(egress),
                title=title or "",
                stateful=stateful,
                log=None if log is None else Logged(log),
            ),
            isolated=isolated,
        )

    session.printer.name(session.run(work))


@group.command(name="list", epilog=examples("plait group list"))
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List the project's security groups."""

    async def work(store: Reader, project: str | None) -> list[GroupRow]:
        return await _rows(store, await listing.groups(store, project))

    listed.pages = Pages(lambda walk: walk.by_name(Group), lambda intent, some: _rows(intent.store, some))
    listed.read(work)


async def _rows(store: Reader, groups: Sequence[Group]) -> list[GroupRow]:
    isolated = await isolated_among(store, groups)
    return [group_row(each, isolated=each.id in isolated) for each in groups]


@group.command(epilog=examples("plait group show db --counters"))
@shared_options
@socket_option
@counters_option
@click.argument("group", shell_complete=names_of("group"))
@answers(GroupDetails)
@click.pass_obj
def show(session: Session, group: str, counters: bool) -> None:
    """Show one security group with its members and its rules."""

    async def work(intent: Intent) -> GroupDetails:
        found = await intent.groups.get(group)
        members = await intent.groups.members(found.id)
        rules = await rule_rows(intent, await intent.rules.list(found.id))
        if counters:
            rules = await counted(session, rules)
        [row] = await _rows(intent.store, [found])
        return {**row, "members": sorted(members.values()), "rules": rules}

    row = session.run(work)
    if session.is_json:
        session.printer.data(row)
        return
    shown = {name: value for name, value in row.items() if name != "rules"}
    session.printer.show({**shown, "members": some("port", row["members"], shown=20)})
    session.printer.section("rules", row["rules"], with_counters(RULE_COLUMNS) if counters else RULE_COLUMNS)


@group.command(name="set", epilog=examples("plait group set db --egress allow"))
@shared_options
@click.argument("group", shell_complete=names_of("group"))
@click.option("--name", metavar="NAME", help="New name.")
@click.option(
    "--isolated/--no-isolated",
    default=None,
    help="Remove or add the rule that lets members reach each other.",
)
@click.option("--ingress", type=ACTIONS, help="Action for incoming packets that no rule matches.")
@click.option("--egress", type=ACTIONS, help="Action for outgoing packets that no rule matches.")
@click.option(
    "--stateful/--stateless",
    default=None,
    help="Allow the replies of allowed connections, or filter each packet on its own; only while the "
    "group has no members.",
)
@click.option(
    "--log", type=LOGGED, help="Log the members' packets that get this verdict, whichever rule decides."
)
@click.option("--no-log", is_flag=True, help="Log only the packets that match a rule with --log.")
@title_option
@answers(GroupRow)
@click.pass_obj
def set_(
    session: Session,
    group: str,
    *,
    name: str | None,
    isolated: bool | None,
    ingress: str | None,
    egress: str | None,
    stateful: bool | None,
    log: str | None,
    no_log: bool,
    title: str | None,
) -> None:
    """Change a security group."""
    if no_log and log is not None:
        raise click.UsageError("--log and --no-log exclude each other")

    async def work(intent: Intent) -> GroupRow:
        # Isolating closes, so it takes effect even if another change is refused.
        if isolated:
            await intent.groups.set_isolated(group, isolated=True)
        changed = await intent.groups.set(
            group,
            name=UNSET if name is None else name,
            ingress=UNSET if ingress is None else Action(ingress),
            egress=UNSET if egress is None else Action(egress),
            title=UNSET if title is None else title,
            stateful=UNSET if stateful is None else stateful,
            log=None if no_log else UNSET if log is None else Logged(log),
        )
        if isolated is False:
            await intent.groups.set_isolated(changed.id, isolated=False)
        return (await _rows(intent.store, [changed]))[0]

    session.printer.name(session.run(work))


@group.command(epilog=examples("plait group delete db"))
@shared_options
@click.argument("groups", metavar="GROUP...", nargs=-1, required=True, shell_complete=names_of("group"))
@answers(list[GroupRow])
@click.pass_obj
def delete(session: Session, groups: tuple[str, ...]) -> None:
    """Delete security groups with their rules, if they have no members and no other rule refers to them."""

    async def work(intent: Intent) -> list[GroupRow]:
        found = [await intent.groups.get(each) for each in dict.fromkeys(groups)]
        rows = await _rows(intent.store, found)
        for each in found:
            await intent.groups.delete(each.id)
        return rows

    session.printer.deleted("group", session.run(work))


@group.group()
def member() -> None:
    """Add ports to a security group, or remove them."""


@member.command(
    epilog=examples("plait group member add web web-1 web-2", "plait group member add web --from names.txt")
)
@shared_options
@click.argument("group", shell_complete=names_of("group"))
@click.argument("ports", metavar="[PORT...]", nargs=-1, shell_complete=names_of("port"))
@batch.from_option
@answers(batch.Counts)
@click.pass_obj
def add(session: Session, group: str, ports: tuple[str, ...], lines: TextIO | None) -> None:
    """Add ports to a security group, effective at once."""
    wanted = _named(ports, lines)

    async def work(intent: Intent) -> int:
        added = await intent.members.add(group, wanted)
        warn_of_lost_groups(added, [group])
        return len(added)

    _print_counts(session, {"group": group, "added": session.run(work)})


@member.command(epilog=examples("plait group member remove web web-2"))
@shared_options
@click.argument("group", shell_complete=names_of("group"))
@click.argument("ports", metavar="[PORT...]", nargs=-1, shell_complete=names_of("port"))
@batch.from_option
@answers(batch.Counts)
@click.pass_obj
def remove(session: Session, group: str, ports: tuple[str, ...], lines: TextIO | None) -> None:
    """Remove ports from a security group, effective at once."""
    wanted = _named(ports, lines)

    async def work(intent: Intent) -> int:
        return len(await intent.members.remove(group, wanted))

    _print_counts(session, {"group": group, "removed": session.run(work)})


def _named(ports: tuple[str, ...], lines: TextIO | None) -> list[str]:
    return batch.named(ports, lines, missing="no port is named: give names, or a file of them with --from")


def _print_counts(session: Session, counts: batch.Counts) -> None:
    batch.print_counts(session, counts, one="port", many="ports", of="group")
