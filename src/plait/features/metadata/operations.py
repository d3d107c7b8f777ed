"""`plait metadata` with its REST resources, and the options that `plait port create` shares with it."""

import os
from collections.abc import Iterator, Sequence
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from plait.api.resource import ApiExtension, P, Resource
from plait.features.metadata.model import MAX_USER_DATA_BYTES, Metadata, MetadataSettings, ssh_key
from plait.fields.table import NamedRow
from plait.intent import Intent
from plait.operations.objects import Settings, replaces_lists
from plait.operations.operation import Context, Operations, UsageError, Work, names_of
from plait.operations.parameters import File, FileContent
from plait.operations.results import Result, detailed, named
from plait.runtime.input_file import read_bytes

if TYPE_CHECKING:
    from plait.api.access.audit import Edit


class MetadataRow(NamedRow):
    """A port's metadata; it has only the size of the user data."""

    user_data_bytes: int
    ssh_keys: list[str]
    instance: str | None
    tenant: str | None


class UserData(FileContent):
    """A file of any bytes."""

    most_bytes = MAX_USER_DATA_BYTES

    def parse(self, files: Sequence[File]) -> bytes:
        name, content = files[0]
        if not content:
            raise UsageError(
                f"user data {name!r} is empty", "'plait metadata unset' removes a port's user data"
            )
        return content


class SshKeys(FileContent):
    """A file with public keys, or one key itself."""

    def load(self, value: str) -> Sequence[File]:
        if " " in value.strip() and not os.path.exists(value):
            return [File(value, ssh_key(value.strip()).encode())]
        try:
            return [File(value, read_bytes(Path(value).expanduser()))]
        except OSError as error:
            raise click.UsageError(f"SSH key file {value!r} can't be read: {error.strerror}") from None

    def parse(self, files: Sequence[File]) -> list[str]:
        name, text = files[0].name, files[0].text()
        if "PRIVATE KEY-----" in text:
            raise UsageError(f"{name!r} is a private key, which must not be shared", f"name {name}.pub")
        lines = [line.strip() for line in text.splitlines()]
        keys = [ssh_key(line) for line in lines if line and not line.startswith("#")]
        if not keys:
            raise click.UsageError(f"SSH key file {name!r} has no key")
        return keys


def _metadata_flags(work: Work) -> Work:
    """Options that `work` gets as `metadata`: the settings that were given."""

    @wraps(work)
    async def collect(
        context: Context, *, user_data: bytes | None, ssh_keys: Sequence[list[str]], **others: Any
    ) -> Result[Any]:
        settings = MetadataSettings()
        if user_data is not None:
            settings["user_data"] = user_data
        if ssh_keys:
            settings["ssh_keys"] = tuple(dict.fromkeys(key for each in ssh_keys for key in each))
        return await work(context, metadata=settings, **others)

    click.option(
        "--ssh-key",
        "ssh_keys",
        type=SshKeys(),
        multiple=True,
        metavar="FILE|KEY",
        help="A public SSH key, or a file of keys, for logging in to the guest; repeatable.",
    )(collect)
    click.option(
        "--user-data",
        type=UserData(),
        metavar="FILE",
        help="A file that the guest runs at its first boot, such as #cloud-config; - is standard input.",
    )(collect)
    return collect


def port_flags(work: Work) -> Work:
    """Add these options to `plait port create`."""

    @wraps(work)
    async def create(
        context: Context, *, settings: Settings, metadata: MetadataSettings, **others: Any
    ) -> Result[Any]:
        given = {Metadata.kind: Metadata(**metadata)} if metadata else {}
        return await work(context, settings={**settings, **given}, **others)

    return _metadata_flags(create)


metadata = Operations(
    "metadata",
    "Manage the metadata that guests read at boot, such as user data and SSH keys for cloud-init.",
    "PORT is a name or an id.",
)
_port_argument = click.argument("port", shell_complete=names_of("port"))


async def _lists(intent: Intent, ref: str) -> MetadataRow:
    return _row((await intent.ports.get(ref)).name, await intent.metadata.get(ref))


@replaces_lists(_lists)
@metadata.operation("set", "plait metadata set vm-1 --user-data cloud-init.yaml")
@_port_argument
@_metadata_flags
@click.option(
    "--instance",
    metavar="ID",
    help="The guest's instance id in another system, such as Nova [default: the port's id].",
)
@click.option(
    "--tenant", metavar="ID", help="The id of the guest's owner in that system [default: the project]."
)
async def set_(
    context: Context, port: str, *, metadata: MetadataSettings, instance: str | None, tenant: str | None
) -> Result[MetadataRow]:
    """Set or change a port's metadata.

    The port's host serves the metadata over HTTP, as EC2 and OpenStack do, with the guest's name, addresses
    and SSH keys.
    """
    if instance is not None:
        metadata["instance"] = instance
    if tenant is not None:
        metadata["tenant"] = tenant
    return named(_row(port, await context.intent.metadata.set(port, **metadata)))


@metadata.operation(
    "show", "plait metadata show vm-1", "plait metadata show vm-1 --user-data > cloud-init.yaml"
)
@_port_argument
@click.option("--user-data", is_flag=True, help="Print only the user data, byte for byte.")
async def show(context: Context, port: str, user_data: bool) -> Result[MetadataRow]:
    """Show a port's metadata."""
    found = await context.intent.metadata.get(port)
    return Result(_row(port, found), found.user_data) if user_data else detailed(_row(port, found))


@metadata.operation("unset", "plait metadata unset vm-1 --ssh-keys")
@_port_argument
@click.option("--user-data", is_flag=True, help="Remove only the user data.")
@click.option("--ssh-keys", is_flag=True, help="Remove only the SSH keys.")
async def unset(context: Context, port: str, user_data: bool, ssh_keys: bool) -> Result[NamedRow]:
    """Remove a port's metadata: all of it, or only the parts that the options name."""
    intent = context.intent
    if not (user_data or ssh_keys):
        return named(NamedRow(name=port, id=(await intent.metadata.unset(port)).id))
    await intent.metadata.get(port)
    settings = MetadataSettings()
    if user_data:
        settings["user_data"] = b""
    if ssh_keys:
        settings["ssh_keys"] = ()
    return named(_row(port, await intent.metadata.set(port, **settings)))


def _row(port: str, found: Metadata) -> MetadataRow:
    return {
        "name": port,
        "id": found.port,
        "user_data_bytes": len(found.user_data),
        "ssh_keys": list(found.ssh_keys),
        "instance": found.instance,
        "tenant": found.tenant,
    }


def _privileges(edit: "Edit") -> Iterator[str]:
    if isinstance(edit.thing, Metadata) and edit.sets("instance", "tenant"):
        yield "set an OpenStack instance id"


_PATH = P + "/ports/{port}/metadata"
API = ApiExtension(
    [
        Resource("GET", _PATH, metadata["show"], without=("user_data",)),
        Resource("PATCH", _PATH, metadata["set"]),
        Resource("DELETE", _PATH, metadata["unset"]),
    ],
    "who",
    _privileges,
)
