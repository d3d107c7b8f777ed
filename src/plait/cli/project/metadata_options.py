"""Options for a guest's metadata, which `plait metadata set` and `plait port create` share."""

import os
from collections.abc import Callable, Sequence
from functools import wraps
from pathlib import Path
from typing import Any, TypeVar

import click

from plait.cli.files import File, FileContent
from plait.input_file import read_text
from plait.model import metadata
from plait.model.metadata import MetadataSettings

Command = TypeVar("Command", bound=Callable[..., Any])


def metadata_settings(command: Command) -> Command:
    """Options that `command` gets as `metadata`: the settings that were given."""

    @wraps(command)
    def collect(
        *arguments: Any, user_data: bytes | None, ssh_keys: Sequence[list[str]], **others: Any
    ) -> Any:
        settings = MetadataSettings()
        if user_data is not None:
            settings["user_data"] = user_data
        if ssh_keys:
            settings["ssh_keys"] = tuple(dict.fromkeys(key for each in ssh_keys for key in each))
        return command(*arguments, metadata=settings, **others)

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
    return collect  # type: ignore[return-value]


class UserData(FileContent):
    """A file of any bytes."""

    most_bytes = metadata.MAX_USER_DATA_BYTES

    def parse(self, files: Sequence[File]) -> bytes:
        name, content = files[0]
        if not content:
            raise click.UsageError(
                f"user data {name!r} is empty: 'plait metadata unset' removes a port's user data"
            )
        return content


class SshKeys(FileContent):
    """A file with public keys, or one key itself."""

    def load(self, value: str) -> Sequence[File]:
        if " " in value.strip() and not os.path.exists(value):
            return [File(value, metadata.ssh_key(value.strip()).encode())]
        try:
            return [File(value, read_text(Path(value).expanduser()).encode())]
        except OSError as error:
            raise click.UsageError(f"SSH key file {value!r} can't be read: {error.strerror}") from None
        except UnicodeDecodeError:
            raise click.UsageError(
                f"SSH key file {value!r} is not text: name the one that ends with .pub"
            ) from None

    def parse(self, files: Sequence[File]) -> list[str]:
        name, text = files[0].name, files[0].content.decode(errors="replace")
        if "PRIVATE KEY-----" in text:
            raise click.UsageError(f"{name!r} is a private key, which must not be shared: name {name}.pub")
        lines = [line.strip() for line in text.splitlines()]
        keys = [metadata.ssh_key(line) for line in lines if line and not line.startswith("#")]
        if not keys:
            raise click.UsageError(f"SSH key file {name!r} has no key")
        return keys
