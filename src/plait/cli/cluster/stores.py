"""`plait store`."""

from typing import TypedDict

import click

from plait.cli.cluster import store_moving
from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.session import Session, shared_options, socket_option
from plait.intent import Intent
from plait.intent.cluster.acceptance import accept as accept_store
from plait.intent.cluster.acceptance import waiting_hosts


@click.group(commands=store_moving.COMMANDS)
def store() -> None:
    """Back up, restore or move the store, and make hosts accept it."""


class AcceptingHost(TypedDict):
    """A host that has been told to accept this store."""

    host: str


@store.command(epilog=examples("plait store accept", "plait store accept --all"))
@shared_options
@socket_option
@click.argument("hosts", metavar="[HOST]...", nargs=-1, shell_complete=names_of("host"))
@click.option(
    "--all",
    "is_for_all",
    is_flag=True,
    help="Apply to all hosts that wait for this command or are unreachable.",
)
@answers(list[AcceptingHost])
@click.pass_obj
def accept(session: Session, hosts: tuple[str, ...], is_for_all: bool) -> None:
    """Make hosts accept this store in place of the one that they used before [default: this host].

    A host whose store was replaced, emptied or restored from an older backup keeps its flows and waits for
    this command ('plait status' shows that). Once it has accepted the store, ports that this store does not
    have lose their flows.
    """
    if hosts and is_for_all:
        raise click.UsageError("HOST and --all exclude each other")
    here = () if hosts or is_for_all else (_this_host(session),)

    async def work(intent: Intent) -> list[str]:
        # This host may not have found this store yet, if it has just been created.
        accepted = here or await waiting_hosts(intent.store, hosts)
        await accept_store(intent.store, accepted)
        return list(accepted)

    accepted = session.run(work)
    lines = (f"host {host} accepts this store" for host in accepted)
    session.printer.answer([AcceptingHost(host=host) for host in accepted], lines, of="host")


def _this_host(session: Session) -> str:
    from plait.agent.api.calls import CallFailed, call

    try:
        return str(session.wait(call(session.agent_socket, "status"))["host"])
    except CallFailed as error:
        raise click.ClickException(f"{error}; or name hosts, or give --all") from None
