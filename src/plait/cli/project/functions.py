"""`plait function`: the network functions that service chains steer traffic through."""

from collections.abc import Sequence
from typing import Any

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import SECONDS, OneOf, replaces_lists
from plait.cli.project.service_options import Command
from plait.cli.rendering.chain_rows import STATES, FunctionRow, function_row
from plait.cli.rendering.output import Columns
from plait.cli.rendering.service_rows import ALIVE
from plait.cli.rendering.table import Row
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.chains.functions import Settings
from plait.intent.chains.member_state import read_states
from plait.intent.lookup import listing
from plait.model import chains
from plait.model.chains import Chain, Function, Mode, OnFailure
from plait.store import keys


def _in_short(row: FunctionRow) -> Row:
    alive = sum(each["health"] == ALIVE for each in row["members"])
    return {**row, "members": f"{alive} of {len(row['members'])} alive"}


LIST = ListOf(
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

_OPTIONS = (
    click.option(
        "--member",
        "members",
        multiple=True,
        metavar="INGRESS:EGRESS",
        help="The two ports through which requests enter and leave a member; repeatable. The members "
        "share the load.",
    ),
    click.option(
        "--mode",
        type=OneOf(Mode),
        help="How members forward; a router receives frames addressed to the MACs of its ports "
        "[default: bridge].",
    ),
    click.option(
        "--on-failure",
        type=OneOf(OnFailure),
        help="What happens to packets while no member is alive [default: drop].",
    ),
    click.option(
        "--probe",
        type=SECONDS,
        metavar="SECONDS",
        help="The interval of health probes through each member. A member is dead after three lost probes.",
    ),
    click.option(
        "--controller",
        metavar="ADDRESS",
        help="Make each member a bridge that this OpenFlow controller programs, like tcp:192.0.2.7:6653.",
    ),
)


def _options(command: Command) -> Command:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


@click.group()
def function() -> None:
    """Manage the firewalls and other network functions that service chains steer traffic through.

    FUNCTION is a name or an id.
    """


@function.command(epilog=examples("plait function create fw --member fw-in:fw-out --probe 1s"))
@shared_options
@click.argument("name")
@_options
@answers(FunctionRow)
@click.pass_obj
def create(session: Session, /, name: str, members: tuple[str, ...], **options: Any) -> None:
    """Create a function. It receives packets once a chain uses it."""
    pairs, settings = [chains.member_ports(each) for each in members], _settings(**options)

    async def work(intent: Intent) -> FunctionRow:
        return (await rows_of(intent, [await intent.functions.create(name, pairs, **settings)]))[0]

    session.printer.name(session.run(work))


@function.command(name="list", epilog=examples("plait function list --state dropping"))
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List the project's functions."""

    async def work(intent: Intent) -> list[FunctionRow]:
        return await rows_of(intent, await intent.functions.list())

    listed.pages = Pages(lambda walk: walk.by_name(Function), rows_of)
    listed.run(work)


@function.command(epilog=examples("plait function show fw"))
@shared_options
@click.argument("function", shell_complete=names_of("function"))
@answers(FunctionRow)
@click.pass_obj
def show(session: Session, function: str) -> None:
    """Show one function with its members, and their health."""

    async def work(intent: Intent) -> FunctionRow:
        return (await rows_of(intent, [await intent.functions.get(function)]))[0]

    row = session.run(work)
    if session.is_json:
        session.printer.data(row)
        return
    session.printer.show({name: value for name, value in row.items() if name != "members"})
    session.printer.section("members", row["members"], MEMBER_COLUMNS, indent="  ")


async def _lists(intent: Intent, ref: str) -> Row:
    [row] = await rows_of(intent, [await intent.functions.get(ref)])
    return {**row, "members": [f"{each['ingress']}:{each['egress']}" for each in row["members"]]}


@replaces_lists(_lists)
@function.command(
    name="set", epilog=examples("plait function set fw --member a-in:a-out --member b-in:b-out")
)
@shared_options
@click.argument("function", shell_complete=names_of("function"))
@click.option("--name", metavar="NAME", help="New name.")
@_options
@click.option("--no-member", is_flag=True, help="Remove all members.")
@click.option("--no-probe", is_flag=True, help="Send no probes: a member is alive while its ports are up.")
@click.option("--no-controller", is_flag=True, help="Remove the members' bridges.")
@answers(FunctionRow)
@click.pass_obj
def set_(
    session: Session,
    /,
    function: str,
    name: str | None,
    members: tuple[str, ...],
    no_member: bool,
    no_probe: bool,
    no_controller: bool,
    **options: Any,
) -> None:
    """Change a function; --member replaces all members, and those that stay keep their connections."""
    for option, is_given, is_cleared in (
        ("member", bool(members), no_member),
        ("probe", options["probe"] is not None, no_probe),
        ("controller", options["controller"] is not None, no_controller),
    ):
        if is_given and is_cleared:
            raise click.UsageError(f"--{option} and --no-{option} exclude each other")
    pairs = [chains.member_ports(each) for each in members] if members or no_member else None
    settings = _settings(**options)
    if no_probe:
        settings["probe_ms"] = None
    if no_controller:
        settings["controller"] = None

    async def work(intent: Intent) -> FunctionRow:
        changed = await intent.functions.set(function, name=name, members=pairs, **settings)
        return (await rows_of(intent, [changed]))[0]

    session.printer.name(session.run(work))


@function.command(epilog=examples("plait function delete fw"))
@shared_options
@click.argument(
    "functions", metavar="FUNCTION...", nargs=-1, required=True, shell_complete=names_of("function")
)
@answers(list[FunctionRow])
@click.pass_obj
def delete(session: Session, functions: tuple[str, ...]) -> None:
    """Delete functions that are in no chain. Their ports stay."""

    async def work(intent: Intent) -> list[FunctionRow]:
        found = dict.fromkeys([(await intent.functions.get(ref)).id for ref in functions])
        return await rows_of(intent, [await intent.functions.delete(id) for id in found])

    session.printer.deleted("function", session.run(work))


async def rows_of(intent: Intent, functions: Sequence[Function]) -> list[FunctionRow]:
    """Return functions with the states of their members."""
    states = await read_states(intent.store, functions)
    wanted = sorted({keys.chain(each.chain) for each in functions if each.chain is not None})
    names = {each.id: each.name for each in await listing.records(intent.store, Chain, wanted)}
    return [function_row(each, states[each.id], names) for each in functions]


def _settings(
    mode: str | None, on_failure: str | None, probe: float | None, controller: str | None
) -> Settings:
    """Return the settings that are given. Raises Invalid."""
    settings: Settings = {}
    if mode is not None:
        settings["mode"] = Mode(mode)
    if on_failure is not None:
        settings["on_failure"] = OnFailure(on_failure)
    if probe is not None:
        settings["probe_ms"] = round(probe * 1000)
    if controller is not None:
        settings["controller"] = chains.controller(controller)
    return settings
