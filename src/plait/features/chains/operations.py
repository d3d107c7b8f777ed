"""`plait chain` and `plait function`, and their REST resources."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from plait.api.resource import ApiExtension, P, collection
from plait.features.chains.fields import (
    STATES,
    ChainFields,
    ChainRow,
    FunctionFields,
    FunctionRow,
    chain_rows,
    function_rows,
)
from plait.features.chains.model import Chain, Function
from plait.fields.services import ALIVE
from plait.intent import Intent
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations
from plait.operations.results import Columns, Details, Result, Row, Table, without

if TYPE_CHECKING:
    from plait.api.access.audit import Edit


def _in_short(row: FunctionRow) -> Row:
    alive = sum(each["health"] == ALIVE for each in row["members"])
    return {**row, "members": f"{alive} of {len(row['members'])} alive"}


FUNCTION_LIST = ListOf(
    FunctionRow,
    Columns(
        ("name", "id", "mode", "chain", "members", "on_failure", "state"),
        if_any=("controller",),
        wide=("probe_s",),
        spare=("id", "mode"),
    ),
    filters={"state": ("state",)},
    states=STATES,
    in_short=_in_short,
)
MEMBER_COLUMNS = Columns(("ingress", "egress", "host", "health"), if_any=("bridge", "datapath_id", "reason"))
CHAIN_LIST = ListOf(
    ChainRow,
    Columns(("name", "id", "position", "from", "to", "ports", "through", "state"), spare=("id", "position")),
    filters={"state": ("state",)},
    states=STATES,
)

function = Operations(
    "function",
    "Manage the firewalls and other network functions that service chains steer traffic through.",
    "FUNCTION is a name or an id.",
)
FUNCTIONS = Collection(function, Function, lambda intent: intent.functions, function_rows, FunctionRow)


@function.operation("create", "plait function create fw --member fw-in:fw-out --probe 1s")
@click.argument("name")
@create_flags(FunctionFields)
async def create_function(context: Context, name: str, settings: Settings) -> Result[FunctionRow]:
    """Create a function. It receives packets once a chain uses it."""
    return await FUNCTIONS.named(context, await context.intent.functions.create(name, **settings))


@function.operation("show", "plait function show fw")
@FUNCTIONS.argument
async def show_function(context: Context, function: str) -> Result[FunctionRow]:
    """Show one function with its members, and their health."""
    row = await FUNCTIONS.read(context.intent, function)
    return Result(
        row, [Details(without(row, "members")), Table(row["members"], MEMBER_COLUMNS, "members", "  ")]
    )


async def _lists(intent: Intent, ref: str) -> Row:
    row = await FUNCTIONS.read(intent, ref)
    return {**row, "members": [f"{each['ingress']}:{each['egress']}" for each in row["members"]]}


@replaces_lists(_lists)
@function.operation("set", "plait function set fw --member a-in:a-out --member b-in:b-out")
@FUNCTIONS.argument
@set_flags(FunctionFields, "member mode on-failure probe controller no-member no-probe no-controller")
async def set_function(context: Context, function: str, settings: Settings) -> Result[FunctionRow]:
    """Change a function; --member replaces all members, and those that stay keep their connections."""
    return await FUNCTIONS.named(context, await context.intent.functions.set(function, **settings))


FUNCTIONS.plain_list("List the project's functions.", FUNCTION_LIST, "plait function list --state dropping")
FUNCTIONS.plain_delete("Delete functions that are in no chain. Their ports stay.", "plait function delete fw")

chain = Operations(
    "chain",
    "Manage service chains, which steer the traffic between security groups through functions.",
    "CHAIN is a name or an id.",
)
CHAINS = Collection(chain, Chain, lambda intent: intent.chains, chain_rows, ChainRow)


@chain.operation(
    "create", "plait chain create inspect --from web --to db --port 443 --through fw --through ids"
)
@click.argument("name")
@create_flags(ChainFields, "from to through")
async def create_chain(context: Context, name: str, settings: Settings) -> Result[ChainRow]:
    """Create a service chain. Without --port, it applies to all IP packets between the groups."""
    return await CHAINS.named(context, await context.intent.chains.create(name, **settings))


@replaces_lists(CHAINS.read)
@chain.operation("set", "plait chain set inspect --port 443 --port 5432")
@CHAINS.argument
@set_flags(ChainFields, "from to through")
async def set_chain(context: Context, chain: str, settings: Settings) -> Result[ChainRow]:
    """Change a chain, also for open connections; a repeatable option replaces the whole list."""
    return await CHAINS.named(context, await context.intent.chains.set(chain, **settings))


CHAINS.plain_list("List the project's service chains.", CHAIN_LIST, "plait chain list --sort position")
CHAINS.plain_show(
    "Show one chain; 'plait function show' lists the members of its functions.", "plait chain show inspect"
)


@chain.operation("delete", "plait chain delete inspect")
@CHAINS.arguments
async def delete_chains(context: Context, refs: tuple[str, ...]) -> Result[list[ChainRow]]:
    """Delete chains, but not their functions. Their traffic takes the normal path again."""
    intent = context.intent
    gone = [await intent.chains.delete(each.id) for each in await CHAINS.find(intent, refs)]
    return CHAINS.deleted(await chain_rows(intent, gone))


def _privileges(edit: "Edit") -> Iterator[str]:
    is_application = isinstance(edit.thing, Function) and edit.thing.controller is not None
    if is_application and edit.sets("controller", "members"):
        yield "connect a host's switch to a controller"


API = ApiExtension(
    [*collection(P + "/functions/{function}", function), *collection(P + "/chains/{chain}", chain)],
    "export",
    _privileges,
)
