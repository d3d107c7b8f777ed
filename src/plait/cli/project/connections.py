"""`plait connect`, `plait disconnect`, `plait connections`: policies without writing rules."""

from collections.abc import Sequence
from operator import itemgetter
from typing import TypedDict

import click

from plait.cli.complete import Completer, names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.rendering.output import Columns
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.policy.connections import Connection, Pair

FORGOTTEN = "neither connected nor disconnected"
STATES = {Pair.CONNECT: "connected", Pair.DISCONNECT: "disconnected"}


class ConnectionRow(TypedDict):
    """Two groups or ports that were connected or disconnected."""

    one: str
    other: str
    state: str
    project: str


LIST = ListOf(
    ConnectionRow,
    Columns(("one", "other", "state")),
    filters={"state": ("state",)},
    states=tuple(STATES.values()),
    key=("one", "other"),
    name="one other",
)


def _ends() -> Completer:
    groups, ports = names_of("group"), names_of("port")

    def complete(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
        return sorted({*groups(ctx, param, incomplete), *ports(ctx, param, incomplete)})

    return complete


@click.command(epilog=examples("plait connect web db", "plait connect port:admin group:db"))
@shared_options
@click.argument("one", metavar="A", shell_complete=_ends())
@click.argument("other", metavar="B", shell_complete=_ends())
@answers(ConnectionRow)
@click.pass_obj
def connect(session: Session, one: str, other: str) -> None:
    """Allow traffic between two security groups or ports, effective at once.

    If a group and a port have the same name, write group:NAME or port:NAME.
    """

    async def work(intent: Intent) -> ConnectionRow:
        return _row(intent, await intent.connections.connect(one, other))

    _print_result(session.run(work), session)


@click.command(epilog=examples("plait disconnect web db", "plait disconnect web db --forget"))
@shared_options
@click.argument("one", metavar="A", shell_complete=_ends())
@click.argument("other", metavar="B", shell_complete=_ends())
@click.option(
    "--forget",
    is_flag=True,
    help="Remove what 'connect' and 'disconnect' set between them, and deny nothing.",
)
@answers(ConnectionRow)
@click.pass_obj
def disconnect(session: Session, one: str, other: str, forget: bool) -> None:
    """Deny traffic between two security groups or ports, and cut their open connections.

    This removes what 'connect' allowed. If 'connect' had allowed nothing, or if one side accepts everything
    by default, a rule above all others denies the traffic until you connect them.
    """

    async def work(intent: Intent) -> ConnectionRow:
        if forget:
            await intent.connections.forget(one, other)
            return {"one": one, "other": other, "state": FORGOTTEN, "project": intent.project}
        return _row(intent, await intent.connections.disconnect(one, other))

    _print_result(session.run(work), session)


@click.command(epilog=examples("plait connections --state disconnected"))
@shared_options
@list_options(LIST)
def connections(listed: Listing) -> None:
    """List which security groups and ports were connected or disconnected."""

    async def rows(intent: Intent, pairs: Sequence[Connection]) -> list[ConnectionRow]:
        return [_row(intent, each) for each in pairs]

    async def work(intent: Intent) -> list[ConnectionRow]:
        return await rows(intent, await intent.connections.list())

    listed.pages = Pages(lambda walk: walk.connections(), rows, order=itemgetter("one", "other"))
    listed.run(work)


def _row(intent: Intent, connection: Connection) -> ConnectionRow:
    return {
        "one": connection.one,
        "other": connection.other,
        "state": STATES[connection.policy],
        "project": intent.project,
    }


def _print_result(row: ConnectionRow, session: Session) -> None:
    session.printer.answer(row, [f"{row['one']} and {row['other']} {row['state']}"], of=LIST.name)
