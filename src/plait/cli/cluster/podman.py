"""`plait podman`: the plugin with which podman's own commands use Plait's networks."""

from pathlib import Path

import click

from plait.cli.cluster.cni import put_plugin
from plait.cli.declare import answers
from plait.cli.session import Session, shared_options
from plait.fields.table import NamedRow
from plait.operations.operation import examples, names_of
from plait.operations.results import deleted

DRIVER = "plait"
"""The plugin's name in podman: the name of its file."""


@click.group()
def podman() -> None:
    """Set up this host's podman to use Plait.

    Create networks with podman's own command: 'podman network create -d plait NAME'.
    """


@podman.command(epilog=examples("plait podman install"))
@shared_options
@click.argument("directory", type=click.Path(path_type=Path), default=Path("/usr/local/lib/netavark"))
@click.pass_obj
def install(session: Session, directory: Path) -> None:
    """Install the netavark plugin where podman looks for it [default: /usr/local/lib/netavark]."""
    file = str(put_plugin(directory / DRIVER))
    session.printer.answer({"file": file}, [file], of="file")


@podman.command(epilog=examples("plait podman forget web"))
@shared_options
@click.argument("network", shell_complete=names_of("network"))
@answers(list[NamedRow])
@click.pass_obj
def forget(session: Session, network: str) -> None:
    """Remove a network that podman's hosts have removed, with its own router and services.

    podman does not notify plugins when a network is removed, so Plait keeps it after 'podman network rm'.
    """
    from plait.frontends.engines.provisioning import give_up
    from plait.intent import Intent, InUse, NotFound

    async def work(intent: Intent) -> NamedRow:
        found = await intent.networks.get(network)
        await give_up(intent, found.id)
        try:
            await intent.networks.get(found.id)
        except NotFound:
            return {"name": found.name, "id": found.id}
        remedy = f"'plait port list --network {found.name}' shows its ports"
        raise InUse(f"network {found.name!r} is in use", remedy)

    session.send(deleted("network", [session.run(work)]))
