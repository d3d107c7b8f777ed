"""`plait metadata`."""

import click

from plait.cli.complete import names_of
from plait.cli.declare import answers, examples
from plait.cli.parameters import replaces_lists
from plait.cli.project.metadata_options import metadata_settings
from plait.cli.rendering.rows import NamedRow
from plait.cli.session import Session, shared_options
from plait.intent import Intent
from plait.model.metadata import Metadata, MetadataSettings


class MetadataRow(NamedRow):
    """A port's metadata; it has only the size of the user data."""

    user_data_bytes: int
    ssh_keys: list[str]
    instance: str | None
    tenant: str | None


@click.group()
def metadata() -> None:
    """Manage the metadata that guests read at boot, such as user data and SSH keys for cloud-init.

    PORT is a name or an id.
    """


async def _lists(intent: Intent, ref: str) -> MetadataRow:
    return _row((await intent.ports.get(ref)).name, await intent.metadata.get(ref))


@replaces_lists(_lists)
@metadata.command(name="set", epilog=examples("plait metadata set vm-1 --user-data cloud-init.yaml"))
@shared_options
@click.argument("port", shell_complete=names_of("port"))
@metadata_settings
@click.option(
    "--instance",
    metavar="ID",
    help="The guest's instance id in another system, such as Nova [default: the port's id].",
)
@click.option(
    "--tenant", metavar="ID", help="The id of the guest's owner in that system [default: the project]."
)
@answers(MetadataRow)
@click.pass_obj
def set_(
    session: Session, port: str, *, metadata: MetadataSettings, instance: str | None, tenant: str | None
) -> None:
    """Set or change a port's metadata.

    The port's host serves the metadata over HTTP, as EC2 and OpenStack do, with the guest's name, addresses
    and SSH keys.
    """
    if instance is not None:
        metadata["instance"] = instance
    if tenant is not None:
        metadata["tenant"] = tenant

    async def work(intent: Intent) -> MetadataRow:
        return _row(port, await intent.metadata.set(port, **metadata))

    row = session.run(work)
    session.printer.name(row)


@metadata.command(
    epilog=examples("plait metadata show vm-1", "plait metadata show vm-1 --user-data > cloud-init.yaml")
)
@shared_options
@click.argument("port", shell_complete=names_of("port"))
@click.option("--user-data", is_flag=True, help="Print only the user data, byte for byte.")
@answers(MetadataRow)
@click.pass_obj
def show(session: Session, port: str, user_data: bool) -> None:
    """Show a port's metadata."""

    async def work(intent: Intent) -> Metadata:
        return await intent.metadata.get(port)

    found = session.run(work)
    if user_data:
        session.printer.file(found.user_data)
    else:
        session.printer.show(_row(port, found))


@metadata.command(epilog=examples("plait metadata unset vm-1 --ssh-keys"))
@shared_options
@click.argument("port", shell_complete=names_of("port"))
@click.option("--user-data", is_flag=True, help="Remove only the user data.")
@click.option("--ssh-keys", is_flag=True, help="Remove only the SSH keys.")
@answers(NamedRow)
@click.pass_obj
def unset(session: Session, port: str, user_data: bool, ssh_keys: bool) -> None:
    """Remove a port's metadata: all of it, or only the parts that the options name."""

    async def work(intent: Intent) -> NamedRow:
        if not (user_data or ssh_keys):
            return {"name": port, "id": (await intent.metadata.unset(port)).id}
        await intent.metadata.get(port)
        settings = MetadataSettings()
        if user_data:
            settings["user_data"] = b""
        if ssh_keys:
            settings["ssh_keys"] = ()
        return _row(port, await intent.metadata.set(port, **settings))

    session.printer.name(session.run(work))


def _row(port: str, found: Metadata) -> MetadataRow:
    return {
        "name": port,
        "id": found.port,
        "user_data_bytes": len(found.user_data),
        "ssh_keys": list(found.ssh_keys),
        "instance": found.instance,
        "tenant": found.tenant,
    }
