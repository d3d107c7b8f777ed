"""`plait mirror`."""

from collections.abc import Callable
from typing import Any, TypeVar

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, Pages, list_options
from plait.cli.parameters import replaces_lists
from plait.cli.rendering.mirror_rows import MirrorRow, mirror_rows
from plait.cli.rendering.output import Columns
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.model.mirrors import Copied, Mirror

C = TypeVar("C", bound=Callable[..., Any])

LIST = ListOf(
    MirrorRow,
    Columns(
        ("name", "ports", "networks", "direction", "to", "collector", "enabled"),
        wide=("vni", "id"),
    ),
)

_SETTINGS = (
    click.option(
        "--port",
        "ports",
        multiple=True,
        metavar="PORT",
        shell_complete=names_of("port"),
        help="Copy the packets of this port; repeatable.",
    ),
    click.option(
        "--network",
        "networks",
        multiple=True,
        metavar="NETWORK",
        shell_complete=names_of("network"),
        help="Copy the packets of all the project's ports in this network, including future ones; "
        "repeatable.",
    ),
    click.option(
        "--direction",
        type=click.Choice([str(each) for each in Copied]),
        help="Copy what the sources receive (ingress), send (egress), or both [default: both].",
    ),
    click.option(
        "--to", metavar="PORT", shell_complete=names_of("port"), help="The port that receives the copies."
    ),
    click.option(
        "--collector",
        metavar="URL",
        help="A remote collector that receives the copies: gre://ADDRESS, erspan://ADDRESS/SESSION or "
        "vxlan://ADDRESS:PORT.",
    ),
    click.option("--enabled/--disabled", default=None, help="Run or pause the mirror."),
)


def _settings(command: C) -> C:
    """Add the options that `create` and `set` share."""
    for option in reversed(_SETTINGS):
        command = option(command)
    return command


def _given(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options that were given, as `Mirrors` takes them."""
    given = {name: value for name, value in options.items() if value not in (None, ())}
    return given | ({"direction": Copied(given["direction"])} if "direction" in given else {})


@click.group()
def mirror() -> None:
    """Manage port mirrors, which copy the packets of ports to another port or a collector.

    MIRROR is a name or an id.
    """


@mirror.command(
    epilog=examples(
        "plait mirror create watch --port web-1 --to ids",
        "plait mirror create audit --network web --direction ingress --collector erspan://192.0.2.9/7",
    )
)
@shared_options
@click.argument("name")
@_settings
@click.option(
    "--vni",
    type=int,
    metavar="VNI",
    help="The mirror's VNI in tunnels, which is also its GRE key [default: the next free one].",
)
@answers(MirrorRow)
@click.pass_obj
def create(session: Session, /, name: str, **options: Any) -> None:
    """Create a mirror."""
    given = _given(options)
    if given.keys().isdisjoint(("ports", "networks")):
        raise click.UsageError("the mirror has no source: give --port or --network")
    if given.keys().isdisjoint(("to", "collector")):
        raise click.UsageError("the mirror has no destination: give --to or --collector")

    async def work(intent: Intent) -> MirrorRow:
        return (await mirror_rows(intent, [await intent.mirrors.create(name, **given)]))[0]

    session.printer.name(session.run(work))


@mirror.command(name="list", epilog=examples("plait mirror list"))
@shared_options
@list_options(LIST)
def list_(listed: Listing) -> None:
    """List the project's mirrors."""

    async def work(intent: Intent) -> list[MirrorRow]:
        return await mirror_rows(intent, await intent.mirrors.list())

    listed.pages = Pages(lambda walk: walk.by_name(Mirror), mirror_rows)
    listed.run(work)


@mirror.command(epilog=examples("plait mirror show watch"))
@shared_options
@click.argument("mirror", shell_complete=names_of("mirror"))
@answers(MirrorRow)
@click.pass_obj
def show(session: Session, mirror: str) -> None:
    """Show one mirror."""

    async def work(intent: Intent) -> MirrorRow:
        return (await mirror_rows(intent, [await intent.mirrors.get(mirror)]))[0]

    session.printer.show(session.run(work))


async def _lists(intent: Intent, ref: str) -> MirrorRow:
    return (await mirror_rows(intent, [await intent.mirrors.get(ref)]))[0]


@replaces_lists(_lists)
@mirror.command(name="set", epilog=examples("plait mirror set watch --port web-1 --port web-2"))
@shared_options
@click.argument("mirror", shell_complete=names_of("mirror"))
@click.option("--name", metavar="NAME", help="New name.")
@_settings
@click.option("--no-ports", is_flag=True, help="Remove all source ports.")
@click.option("--no-networks", is_flag=True, help="Remove all source networks.")
@answers(MirrorRow)
@click.pass_obj
def set_(session: Session, /, mirror: str, *, no_ports: bool, no_networks: bool, **options: Any) -> None:
    """Change a mirror. A repeatable option replaces the whole list."""
    given = _given(options)
    for name in (name for name, is_cleared in (("ports", no_ports), ("networks", no_networks)) if is_cleared):
        if name in given:
            raise click.UsageError(f"--{name[:-1]} and --no-{name} contradict each other: give one")
        given[name] = ()
    if not given:
        raise click.UsageError("nothing to change: give --name or another option")

    async def work(intent: Intent) -> MirrorRow:
        return (await mirror_rows(intent, [await intent.mirrors.set(mirror, **given)]))[0]

    session.printer.name(session.run(work))


@mirror.command(epilog=examples("plait mirror delete watch"))
@shared_options
@click.argument("mirrors", metavar="MIRROR...", nargs=-1, required=True, shell_complete=names_of("mirror"))
@answers(list[MirrorRow])
@click.pass_obj
def delete(session: Session, mirrors: tuple[str, ...]) -> None:
    """Delete mirrors."""

    async def work(intent: Intent) -> list[MirrorRow]:
        found = {each.id: each for each in [await intent.mirrors.get(each) for each in mirrors]}
        return await mirror_rows(intent, [await intent.mirrors.delete(id) for id in found])

    session.printer.deleted("mirror", session.run(work))
