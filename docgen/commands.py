"""Generates the list in docs/reference/cli.md: each command with its options."""

import re
from collections.abc import Iterator
from inspect import cleandoc

import click

from plait.agent.options.config import Config
from plait.agent.options.option import declared
from plait.cli.main import cli
from plait.operations.operation import examples_of

SHARED = ("store_option", "project_option", "output_option", "quiet", "socket_option", "help")

_BEFORE_LIST = "\n## Commands\n"
"""The end of the page's hand-written part."""
_AGENT_OPTIONS = (
    "Each [option of the configuration](configuration.md) is a flag, too: `lease_ttl_s` is `--lease-ttl-s`."
)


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


def flags(command: click.Command, context: click.Context) -> Iterator[tuple[str, str]]:
    """Yield the spelling and the help of the options that differ from command to command."""
    for option in command.params:
        record = option.get_help_record(context) if isinstance(option, click.Option) else None
        if record is not None and option.name not in SHARED:
            yield record


def _entry(path: str, command: click.Command) -> str:
    """Return a command's section: usage, description, options and examples."""
    context = click.Context(command, info_name=path)
    blocks = [f"{'####' if ' ' in path else '###'} plait {path}"]
    paragraphs = cleandoc(command.help or "").split("\n\n")
    # Click has this mark for a paragraph whose lines are not wrapped.
    blocks += (_code(text[2:]) if text.startswith("\b") else _prose(text) for text in paragraphs)
    if not isinstance(command, click.Group):
        blocks.insert(2, _code(" ".join(["plait", path, *command.collect_usage_pieces(context)])))
    listed = list(flags(command, context))
    if path == "agent":
        configured = {option.flag for option in declared(Config)}
        listed = [(name, text) for name, text in listed if name.split()[0] not in configured]
        blocks.append(_AGENT_OPTIONS)
    blocks.append("\n".join(f"- `{name}`: {_prose(text)}" for name, text in listed))
    if examples := examples_of(command):
        blocks.append(_code("\n".join(examples), "sh"))
    return "".join(f"\n{block}\n" for block in blocks if block)


def _code(text: str, language: str = "text") -> str:
    return f"```{language}\n{text}\n```"


def _prose(text: str) -> str:
    """Return a help text in one line, with Markdown's special characters escaped outside of code."""
    line = " ".join(text.split()).replace("<", "&lt;")
    return re.sub(r"(`.*?`)|[*\[\]]", lambda found: found[1] or f"\\{found[0]}", line)
