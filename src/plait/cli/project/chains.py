"""`plait chain`: service chains, which steer traffic through functions."""

from collections.abc import Callable, Sequence

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import replaces_lists
from plait.cli.project import functions
from plait.cli.project.service_options import Command
from plait.cli.rendering.chain_rows import STATES, ChainRow, chain_row
from plait.cli.rendering.output import Columns
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.intent.chains.chains import Course
from plait.intent.lookup import listing
from plait.intent.policy.labels import labels
from plait.model.chains import Chain, Function, port_range
from plait.store import keys

LIST = ListOf(
    ChainRow,
    Columns(("name", "id", "position", "from", "to", "ports", "through", "state"), spare=("id", "position")),
    filters={"state": ("state",)},
    states=STATES,
)


def _course_options(*, required: bool) -> Callable[[Command], Command]:
    def add(command: Command) -> Command:
        command = click.option(
            "--port",
            "ports",
            multiple=True,
            metavar="PORT[-LAST][/PROTOCOL]",
            help="Steer only requests to these ports and their replies, like 443 or 53/udp; repeatable.",
        )(command)
        for option, kind, text in (
            ("--through", "function", "A function that packets pass through, in the order given"),
            ("--to", "group", "A security group whose members receive the requests"),
            ("--from", "group", "A security group whose members send the requests"),
        ):
            command = click.option(
                option,
                multiple=True,
                required=required,
                metavar=kind.upper(),
                shell_complete=names_of(kind),
                help=f"{text}; repeatable.",
            )(command)
        return command

    return add


@click.group()
def chain() -> None:
    """Manage service chains, which steer the traffic between security groups through functions.

    CHAIN is a name or an id.
    """


@chain.command(
    epilog=examples("plait chain create inspect --from web --to db --port 443 --through fw --through ids")
)
@shared_options
@click.argument("name")
@_course_options(required=True)
@click.option(
    "--position",
    type=int,
    metavar="NUMBER",
    help="If several chains match a packet, the one with the lowest position applies [default: after "
    "all others].",
)
@answers(ChainRow)
@click.pass_obj
def create(session: Session, /, name: str, position: int | None, **options: tuple[str, ...]) -> None:
    """Create a service chain. Without --port, it applies to all IP packets between the groups."""
    course = _course(options)

    async def work(intent: Intent) -> ChainRow:
        return (await _rows(intent, [await intent.chains.create(name, position=position, **course)]))[0]

    session.printer.name(session.run(work))


@chain.command(name="list", epilog=examples("plait chain list --sort position"))
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List the project's service chains."""

    async def work(intent: Intent) -> list[ChainRow]:
        return await _rows(intent, await intent.chains.list())

    listed.pages = Pages(lambda walk: walk.by_name(Chain), _rows)
    listed.run(work)


@chain.command(epilog=examples("plait chain show inspect"))
@shared_options
@click.argument("chain", shell_complete=names_of("chain"))
@answers(ChainRow)
@click.pass_obj
def show(session: Session, chain: str) -> None:
    """Show one chain; 'plait function show' lists the members of its functions."""

    async def work(intent: Intent) -> ChainRow:
        return (await _rows(intent, [await intent.chains.get(chain)]))[0]

    session.printer.show(session.run(work))


async def _lists(intent: Intent, ref: str) -> ChainRow:
    return (await _rows(intent, [await intent.chains.get(ref)]))[0]


@replaces_lists(_lists)
@chain.command(name="set", epilog=examples("plait chain set inspect --port 443 --port 5432"))
@shared_options
@click.argument("chain", shell_complete=names_of("chain"))
@click.option("--name", metavar="NAME", help="New name.")
@_course_options(required=False)
@click.option("--no-port", is_flag=True, help="Steer all IP packets between the groups.")
@answers(ChainRow)
@click.pass_obj
def set_(
    session: Session, /, chain: str, name: str | None, no_port: bool, **options: tuple[str, ...]
) -> None:
    """Change a chain, also for open connections; a repeatable option replaces the whole list."""
    course = _course(options)
    if no_port and course.setdefault("ports", ()):
        raise click.UsageError("--port and --no-port exclude each other")

    async def work(intent: Intent) -> ChainRow:
        return (await _rows(intent, [await intent.chains.set(chain, name=name, **course)]))[0]

    session.printer.name(session.run(work))


@chain.command(epilog=examples("plait chain delete inspect"))
@shared_options
@click.argument("chains", metavar="CHAIN...", nargs=-1, required=True, shell_complete=names_of("chain"))
@answers(list[ChainRow])
@click.pass_obj
def delete(session: Session, chains: tuple[str, ...]) -> None:
    """Delete chains, but not their functions. Their traffic takes the normal path again."""

    async def work(intent: Intent) -> list[ChainRow]:
        found = dict.fromkeys([(await intent.chains.get(ref)).id for ref in chains])
        return await _rows(intent, [await intent.chains.delete(id) for id in found])

    session.printer.deleted("chain", session.run(work))


def _course(options: dict[str, tuple[str, ...]]) -> Course:
    """Return the lists that are given. Raises Invalid."""
    course: Course = {}
    if options["from"]:
        course["sources"] = options["from"]
    if options["to"]:
        course["targets"] = options["to"]
    if options["through"]:
        course["functions"] = options["through"]
    if options["ports"]:
        course["ports"] = [port_range(each) for each in options["ports"]]
    return course


async def _rows(intent: Intent, chains: Sequence[Chain]) -> list[ChainRow]:
    wanted = sorted({keys.function(id) for each in chains for id in each.functions})
    passed = await functions.rows_of(intent, await listing.records(intent.store, Function, wanted))
    names = await labels(intent.store, (id for each in chains for id in (*each.sources, *each.targets)))
    names |= {each["id"]: each["name"] for each in passed}
    states = {each["id"]: each["state"] for each in passed}
    return [chain_row(each, states, names) for each in chains]
