"""The request that carries a command line to the server, and the lines of JSON that return its output."""

from collections.abc import Sequence
from typing import Annotated

import msgspec

from plait.operations.parameters import File

PATH = "/api/v1/commands"
HEARTBEAT_S = 15.0
"""The server sends an empty line after this much silence."""

FOLDER = "<folder>"
"""The key in `Call.files` of an empty file whose name is the client's working directory."""


class Call(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A command line without `plait`, and the content of the files that it names.

    `project` counts unless the line names one. `columns`: the width of the terminal, if there is one.
    """

    args: Annotated[list[str], msgspec.Meta(max_length=10_000)]
    files: dict[str, Sequence[File]] = {}
    project: str | None = None
    columns: Annotated[int, msgspec.Meta(ge=1, le=65535)] | None = None


class Output(msgspec.Struct, frozen=True, tag="output"):
    """Bytes for standard output, or for standard error."""

    data: bytes
    is_error: bool = False


class Exit(msgspec.Struct, frozen=True, tag="exit"):
    """The last line: the exit code, and the message of an error."""

    code: int
    error: str | None = None
