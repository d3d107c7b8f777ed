"""`plait port plug` and `plait port unplug`: the agent creates or removes an endpoint's port and link."""

from typing import Any, TypedDict

import click

from plait.cli.commands import extended, ignore_given, local_command
from plait.cli.session import Session, socket_option
from plait.operations.operation import object_option
from plait.operations.project import ports
from plait.operations.results import deleted, named


class Unplugged(TypedDict):
    """A port that was unplugged."""

    name: str


@local_command(
    "plait port plug web-1 --network web --netns /run/netns/web-1", "plait port plug vm-1 --network web --tap"
)
@socket_option
@click.argument("name")
@object_option("--network", required=True, help="The port's network: name or id.")
@click.option("--netns", metavar="PATH", help="The container's network namespace: its path or name.")
@click.option("--pid", type=int, metavar="PID", help="A process in that namespace, instead of --netns.")
@click.option("--tap", is_flag=True, help="Create a tap device for a virtual machine, instead of --netns.")
@click.option("--owner", type=int, metavar="UID", help="User who may open the tap besides root.")
@click.option(
    "--interface",
    metavar="NAME",
    default="eth0",
    show_default=True,
    help="Name of the interface in the container.",
)
@click.option(
    "--address",
    "addresses",
    multiple=True,
    help="Address of the port [default: one of each IP version]; repeatable.",
)
@click.option("--mac", metavar="MAC", help="MAC address of the port [default: generated].")
@object_option(
    "--group",
    "groups",
    multiple=True,
    help="A security group whose rules filter the port's traffic; repeatable.",
)
@click.option("--alias", "aliases", multiple=True, metavar="NAME", help="Additional DNS name; repeatable.")
def plug(
    session: Session, /, name: str, *, netns: str | None, pid: int | None, tap: bool, **options: Any
) -> None:
    """Plug a container or virtual machine of this host into a network.

    The command creates the port and the link, waits until packets flow, and sets up the container's
    interface. If a step fails, nothing is left behind. Running it again gives the same result.
    """
    if sum((netns is not None, pid is not None, tap)) != 1:
        raise click.UsageError("name the endpoint to plug in: give --netns, --pid or --tap")
    if tap:
        ignore_given("interface", beside="--tap")
    else:
        ignore_given("owner", beside="--netns" if pid is None else "--pid")
    namespace = netns if pid is None else f"/proc/{pid}/ns/net"
    plugged = _ask(session, "plug", name=name, namespace=namespace, tap=tap, **options)
    session.send(named(plugged))


@local_command("plait port unplug web-1")
@socket_option
@click.argument("name")
def unplug(session: Session, name: str) -> None:
    """Undo 'plait port plug': remove the interface, the port, and everything that belongs to the port."""
    if not _ask(session, "unplug", name=name)["was_plugged"]:
        raise click.ClickException(
            f"{name!r} is not plugged in here by `plait port plug`: see `plait port list --host`"
        )
    session.send(deleted("port", [Unplugged(name=name)]))


port = extended(ports.port, plug, unplug)


def _ask(session: Session, what: str, **request: Any) -> Any:
    return session.wait(session.ask(what, project=session.project, **request))
