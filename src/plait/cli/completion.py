"""`plait completion`, and the names from the store that the shell completes."""

import os

import click
from click.shell_completion import get_completion_class

from plait.cli.session import Session, shared_options
from plait.operations.operation import examples
from plait.store import keys
from plait.store.api import Reader

VARIABLE = "_PLAIT_COMPLETE"

MOST = 2000
"""The most names that are offered. With more, none is: the shell would complete a prefix of some of them."""

_LISTED_BY = {"address-group": "addresses", "publication": "published"}


@click.command(epilog=examples("plait completion bash > /etc/bash_completion.d/plait"))
@shared_options
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the completion script of a shell."""
    completer = get_completion_class(shell)
    assert completer is not None
    click.echo(completer(ctx.find_root().command, {}, "plait", VARIABLE).source())


def names(session: Session, kind: str, incomplete: str) -> list[str]:
    """Return the names of the networks, subnets, ports or hosts that begin like `incomplete`.

    After an error it returns none, and prints nothing.
    """

    async def work(store: Reader) -> list[str]:
        prefix = keys.INVENTORY if kind == "host" else keys.name(kind, session.project, "")
        found = (await store.first(prefix + incomplete, MOST + 1)).items
        return sorted(key.removeprefix(prefix) for key in found) if len(found) <= MOST else []

    try:
        if os.environ.get("PLAIT_SERVER") and not session.store_option:
            from plait.cli.remote.client import listed

            found = listed(_LISTED_BY.get(kind, kind), session.chosen_project)
            return [name for name in found if name.startswith(incomplete)]
        return session.read(work)
    except Exception:
        return []
