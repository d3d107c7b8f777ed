"""The request that carries a command line to the server, and the lines of JSON that return its output."""

from collections.abc import Sequence
from typing import Annotated

import click
import msgspec

from plait.cli.files import File
from plait.cli.lazy import check_options
from plait.cli.session import Session

PATH = "/api/v1/commands"
HEARTBEAT_S = 15.0
"""The server sends an empty line after this much silence."""

LOCAL = (
    "agent",
    "api",
    "bundle",
    "cluster demote",
    "cluster etcdctl",
    "cluster firewall",
    "cluster init",
    "cluster join",
    "cluster leave",
    "cluster promote",
    "cluster renew",
    "cluster replace-authority",
    "cluster serve",
    "cluster set-address",
    "cluster token",
    "cluster uninstall",
    "cluster update-units",
    "cni *",
    "completion",
    "config *",
    "controller",
    "controller init",
    "docker *",
    "doctor",
    "host add",
    "lab *",
    "metrics",
    "podman *",
    "port plug",
    "port unplug",
    "resolver",
    "schema",
    "store copy",
    "store dump",
    "store load",
    "store reopen",
    "store schema",
    "validate",
)
"""Patterns of the commands that work with the machine on which they are typed. All others have a resource."""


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


class CommandLine(msgspec.Struct, frozen=True):
    """A command line, read up to its command. `name` is the command's own: "port list" for `port ls`."""

    name: str
    command: click.Command
    parent: click.Context | None
    rest: list[str]

    def parse(self) -> click.Context:
        """Read the command's options, and the files that they name. Raises UsageError, Exit after --help."""
        return self.command.make_context(self.name.rpartition(" ")[2], list(self.rest), self.parent)


def find_command(root: click.Group, args: Sequence[str], session: Session) -> CommandLine:
    """Return the command that `args` name, without running anything. Raises UsageError, Exit after --help."""
    check_options(root, args, None)
    line = CommandLine("", root, None, list(args))
    while isinstance(group := line.command, click.Group):
        word = line.name.rpartition(" ")[2] or "plait"
        ctx = group.context_class(group, line.parent, word, obj=session, **group.context_settings)
        # A group's own `parse_args` keeps the next word to itself.
        with ctx.scope(cleanup=False):
            rest = click.Command.parse_args(group, ctx, list(line.rest))
        if not rest:
            break
        _, command, rest = group.resolve_command(ctx, rest)
        assert command is not None
        line = CommandLine(f"{line.name} {command.name}".strip(), command, ctx, rest)
    return line
