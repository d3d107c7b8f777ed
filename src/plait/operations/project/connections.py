"""`plait connect`, `plait disconnect`, `plait connections`: policies without writing rules."""

from collections.abc import Sequence
from operator import itemgetter
from typing import TypedDict

import click

from plait.intent import Intent
from plait.intent.policy.connections import Connection, Pair
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import Context, names_of, operation
from plait.operations.results import Columns, Result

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


def _ends(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    return sorted({name for kind in ("group", "port") for name in names_of(kind)(ctx, param, incomplete)})


@operation("connect", "plait connect web db", "plait connect port:admin group:db")
@click.argument("one", metavar="A", shell_complete=_ends)
@click.argument("other", metavar="B", shell_complete=_ends)
async def connect(context: Context, one: str, other: str) -> Result[ConnectionRow]:
    """Allow traffic between two security groups or ports, effective at once.

    If a group and a port have the same name, write group:NAME or port:NAME.
    """
    return _result(_row(context.intent, await context.intent.connections.connect(one, other)))


@operation("disconnect", "plait disconnect web db", "plait disconnect web db --forget")
@click.argument("one", metavar="A", shell_complete=_ends)
@click.argument("other", metavar="B", shell_complete=_ends)
@click.option(
    "--forget",
    is_flag=True,
    help="Remove what 'connect' and 'disconnect' set between them, and deny nothing.",
)
async def disconnect(context: Context, one: str, other: str, forget: bool) -> Result[ConnectionRow]:
    """Deny traffic between two security groups or ports, and cut their open connections.

    This removes what 'connect' allowed. If 'connect' had allowed nothing, or if one side accepts everything
    by default, a rule above all others denies the traffic until you connect them.
    """
    intent = context.intent
    if forget:
        await intent.connections.forget(one, other)
        return _result({"one": one, "other": other, "state": FORGOTTEN, "project": intent.project})
    return _result(_row(intent, await intent.connections.disconnect(one, other)))


@operation("connections", "plait connections --state disconnected")
@list_options(LIST)
async def connections(listed: Listing) -> Result[list[ConnectionRow]]:
    """List which security groups and ports were connected or disconnected."""

    async def rows(intent: Intent, pairs: Sequence[Connection]) -> list[ConnectionRow]:
        return [_row(intent, each) for each in pairs]

    listed.order = itemgetter("one", "other")
    return await listed.run(lambda intent: intent.connections.list(), lambda walk: walk.connections(), rows)


def _row(intent: Intent, connection: Connection) -> ConnectionRow:
    return {
        "one": connection.one,
        "other": connection.other,
        "state": STATES[connection.policy],
        "project": intent.project,
    }


def _result(row: ConnectionRow) -> Result[ConnectionRow]:
    return Result(row, [f"{row['one']} and {row['other']} {row['state']}"], LIST.name)
