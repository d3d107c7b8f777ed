"""Reads a command line without running it, for the client and for the server."""

from collections.abc import Sequence

import click
import msgspec

from plait.cli.lazy import check_options
from plait.cli.session import Session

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
