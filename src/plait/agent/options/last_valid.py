"""The options of an agent that systemd starts: a mistake in the operator's file must not keep it down.

Rule 1: the agent keeps the values of the file with which it has last started, and uses them while the file is
refused. No line of a refused file applies, so a misspelt option never falls back to its default.
Rule 2: the cluster's file is never replaced, because it decides on membership and encryption.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from plait.agent.options.config import CLUSTER_FILE, Config, load
from plait.agent.options.option import ConfigError, read_toml
from plait.model import formats
from plait.net.disk.files import read_secret, write_secret

FILE = "last-valid-options"


class _Copy(msgspec.Struct):
    """`files`: the values in each file, by its path."""

    files: dict[str, dict[str, Any]]


class Loaded(NamedTuple):
    """`refusal`: the mistake for which the last valid options are used."""

    config: Config
    refusal: ConfigError | None = None


def load_or_last_valid(
    flags: Mapping[str, str | None], *, file: Path | None, environment: Mapping[str, str] = os.environ
) -> Loaded:
    """Return the options as `load` does, or else the last valid ones. Raises ConfigError without these.

    They are kept in $STATE_DIRECTORY (systemd.exec(5)), because `state_dir` is itself an option. So an
    operator who runs `plait agent` gets the refusal.
    """
    if not (folder := environment.get("STATE_DIRECTORY", "").partition(":")[0]):
        return Loaded(load(flags, file=file, environment=environment))
    copy = Path(folder, FILE)
    values: dict[str, dict[str, Any]] = {}

    def read(path: Path) -> dict[str, Any]:
        found = values[str(path)] if str(path) in values else read_toml(path)
        if path != CLUSTER_FILE:
            values[str(path)] = found
        return found

    try:
        config = load(flags, file=file, environment=environment, read=read)
    except ConfigError as refusal:
        try:
            with suppress(ConfigError, msgspec.DecodeError):
                values = formats.decode(_Copy, read_secret(copy) or b"", copy).files
                return Loaded(load(flags, file=file, environment=environment, read=read), refusal)
        except formats.NewerFormat as newer:
            raise ConfigError(f"{refusal}; {newer}") from None
        raise
    _keep(copy, formats.encode(_Copy(values)))
    return Loaded(config)


def _keep(copy: Path, content: bytes) -> None:
    """Write the copy. Without room for it, remove the former one: these options may have closed something."""
    if read_secret(copy) != content:
        with suppress(OSError):
            copy.unlink(missing_ok=True)
            write_secret(copy, content)
