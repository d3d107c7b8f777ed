"""`python -m plait.cli.document` updates the list in docs/reference/cli.md: each command with its options."""

import sys
from collections.abc import Iterator
from pathlib import Path

import click

from plait.cli.main import cli

PAGE = Path("docs/reference/cli.md")
SHARED = ("store_option", "project_option", "output_option", "quiet", "socket_option", "help")
LONGEST = 200
"""Characters of a command's first sentence."""

_BEFORE_LIST = "`plait COMMAND --help` explains them, with examples.\n\n"
"""The end of the page's hand-written part."""


def document(page: str) -> str:
    """Return the text of the page with the present list of commands. Raises ValueError."""
    head = page[: page.index(_BEFORE_LIST)] + _BEFORE_LIST
    return head + "".join(_entry(path, command) for path, command in commands("", cli))


def commands(path: str, group: click.Group) -> Iterator[tuple[str, click.Command]]:
    """Yield all commands below a group, each group before its own commands."""
    context = click.Context(group, info_name=path)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if command is None or command.hidden:
            continue
        yield f"{path}{name}", command
        if isinstance(command, click.Group):
            yield from commands(f"{path}{name} ", command)


def _entry(path: str, command: click.Command) -> str:
    """A command's line in the list, below that of its group."""
    context = click.Context(command, info_name=path)
    indent = "  " * path.count(" ")
    options = [one for one in command.params if isinstance(one, click.Option) and one.name not in SHARED]
    others = [_names(one) for one in options if not one.required and not one.hidden]
    names = f" `{' '.join(others)}`" if others else ""
    if isinstance(command, click.Group):
        about = " ".join((command.help or "").partition("\n\n")[0].split())
        return f"{indent}- **`{path}`**: {about}{names}\n"
    arguments = [piece for piece in command.collect_usage_pieces(context) if piece != command.options_metavar]
    required = [record[0] for one in options if one.required and (record := one.get_help_record(context))]
    about = command.get_short_help_str(LONGEST).rstrip(".")
    end = "" if about.endswith("?") else "."
    return f"{indent}- `{' '.join([path, *arguments, *required])}`: {about}{end}{names}\n"


def _names(option: click.Option) -> str:
    """An option's long name, and the one that turns it off: `--dhcp/--no-dhcp`."""
    return "/".join([max(option.opts, key=len), *option.secondary_opts])


def main() -> None:
    """Write the command reference. The working directory must be the top of a checkout."""
    PAGE.write_text(document(PAGE.read_text()))
    print(f"{PAGE} written", file=sys.stderr)


if __name__ == "__main__":
    main()
