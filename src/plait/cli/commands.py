"""Commands and their groups: aliases, suggestions after a typo, imports on use, and checks of options."""

import importlib
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from plait.cli.session import Session, shared_options, socket_option
from plait.operations.operation import Operation, Operations, examples, examples_of

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

ALIASES = {
    "ls": ("list",),
    "inspect": ("show",),
    "rm": ("delete", "remove"),
    "remove": ("delete", "rm"),
    "delete": ("remove", "rm"),
}
"""Names that other tools have for a command. Each stands for the first of these that its group has."""

*_SHARED, _SOCKET = click.command()(shared_options(socket_option(lambda: None))).params


class Group(click.Group):
    """A group with `ALIASES` and suggestions. Its help has the first example of each of its commands."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        names = (cmd_name, *ALIASES.get(cmd_name, ()))
        return next((self.commands[name] for name in names if name in self.commands), None)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        is_word = not args[0].startswith("-")
        if is_word and not ctx.resilient_parsing and self.get_command(ctx, args[0]) is None:
            from plait.cli.suggestions import for_command

            question = for_command(self, ctx, args)
            raise click.UsageError(f"No such command {args[0]!r}{question and ': '}{question}", ctx)
        _, command, rest = super().resolve_command(ctx, args)
        if command is not None and not ctx.resilient_parsing:
            # The options of a group that is a command itself, like `api`, don't reach the commands below it.
            for option in given(ctx, *(each.name or "" for each in self.params if each.expose_value)):
                problem = f"{option} is an option of '{ctx.command_path}' itself"
                if any(option in each.opts for each in command.params):
                    raise click.UsageError(
                        f"{problem}: give the options of {command.name!r} after its name", ctx
                    )
                ctx.obj.warn(f"{problem}, and has no effect on {command.name!r}")
            check_options(click.Context(command, ctx, command.name), rest)
        # The path of a command has its own name, whichever alias led to it.
        return None if command is None else command.name, command, rest

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List each command with its whole first sentence, which click would cut at the end of the line."""
        listed = sorted(name for name, command in self.commands.items() if not command.hidden)
        with formatter.section("Commands"):
            formatter.write_dl(
                [(name, self.commands[name].get_short_help_str(sys.maxsize)) for name in listed]
            )


class OperationCommand(click.Command):
    """An operation as a command: it also has the options of all commands, and prints the result."""

    def __init__(self, operation: Operation) -> None:
        own = [_SOCKET if each.opts == _SOCKET.opts else each for each in operation.params]
        params = [*own, *_SHARED] if operation.own_options_first else [*_SHARED, *own]
        super().__init__(
            operation.name,
            callback=click.pass_obj(lambda session, **values: self.perform(session, values)),
            params=params,
            help=operation.help,
            epilog=operation.epilog,
        )
        self.operation = operation

    def perform(self, session: Session, values: dict[str, Any]) -> int:
        """Run the operation here, and return the exit code."""
        return session.perform(self.operation, values)

    def forward(self, ctx: click.Context, call: Callable[..., int]) -> int:
        """Run the operation on the API's server by `call`, and return the exit code."""
        return call()


class LazyGroup(Group):
    """A group whose commands are in other modules: name -> (module below `plait`, one line of help).

    A command without help is internal: it works, and is not listed. `headings` has the names of the commands
    under each heading of the whole help. `--help` shows only the `first` commands, and fits one screen.
    """

    def __init__(
        self,
        *args: Any,
        lazy: dict[str, tuple[str, str]],
        headings: Mapping[str, Sequence[str]],
        first: Sequence[str],
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self.first = first
        self.lazy = lazy
        self.headings = headings

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not ctx.resilient_parsing:
            check_options(ctx, args)
        return super().parse_args(ctx, args)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the commands in the order of their declaration, which has the most used first."""
        return [name for name, (_, help) in self.lazy.items() if help]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.lazy:
            return super().get_command(ctx, cmd_name)
        return _load(self.lazy[cmd_name][0], cmd_name)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> "list[CompletionItem]":
        """Return the commands and options that begin like `incomplete`. click would import each command."""
        from click.shell_completion import CompletionItem

        commands = (name for name in self.list_commands(ctx) if name.startswith(incomplete))
        options = click.Command.shell_complete(self, ctx, incomplete)
        return [*(CompletionItem(name, help=self.lazy[name][1]) for name in commands), *options]

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_usage(ctx, formatter)
        formatter.write_text(self.get_short_help_str(sys.maxsize))
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_dl([(name, self.lazy[name][1]) for name in self.first])
        formatter.write_paragraph()
        formatter.write_text("Start with 'plait cluster init', or try 'plait lab demo' on one machine.")
        formatter.write_text("'plait help COMMAND' has examples; 'plait --help-all' lists all commands.")

    def whole_help(self, ctx: click.Context) -> str:
        """Return the help with all options and commands."""
        formatter = ctx.make_formatter()
        super().format_help(ctx, formatter)
        return formatter.getvalue()

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        helps = {name: help for name, (_, help) in self.lazy.items() if help}
        placed = {name for names in self.headings.values() for name in names}
        others = [name for name in helps if name not in placed]
        width = max(map(len, helps), default=0)
        for heading, names in {**self.headings, "Other commands": others}.items():
            if names:
                with formatter.section(heading):
                    formatter.write_dl([(name.ljust(width), helps[name]) for name in names])


def local_command(
    *lines: str,
    name: str | None = None,
    group: click.Group | None = None,
    options: Callable[[Any], Any] = shared_options,
) -> Callable[[Callable[..., Any]], click.Command]:
    """Declare a command that works with this machine, and takes the `Session`. `lines` are its examples."""
    declare = (click.command if group is None else group.command)(name, epilog=examples(*lines))
    return lambda work: declare(options(click.pass_obj(work)))


def given(ctx: click.Context, *names: str) -> list[str]:
    """Return the long spellings of the named options that are on the command line."""
    return [
        max(each.opts, key=len)
        for each in ctx.command.params
        if each.name in names and ctx.get_parameter_source(each.name) is ParameterSource.COMMANDLINE
    ]


def extended(operations: Operations, *commands: click.Command) -> click.Group:
    """Return the operations on a subject together with commands that work only on this machine."""
    return click.Group(operations.name, [*operations.commands.values(), *commands], help=operations.help)


@cache
def _load(module: str, name: str) -> click.Command:
    command = getattr(importlib.import_module(f"plait.{module}"), name.replace("-", "_"))
    assert isinstance(command, click.Command)
    return _adopted(command)


def _adopted(command: click.Command) -> click.Command:
    """Return an operation as a command, a group as a `Group`, and any other command as it is."""
    if isinstance(command, Operation):
        return OperationCommand(command)
    if type(command) is not click.Group and not isinstance(command, Operations):
        return command
    commands = {name: _adopted(each) for name, each in command.commands.items()}
    firsts = (line for name in sorted(commands) for line in examples_of(commands[name])[:1])
    return Group(
        command.name,
        commands,
        invoke_without_command=command.invoke_without_command,
        callback=command.callback,
        params=command.params,
        help=command.help,
        epilog=command.epilog or examples(*firsts),
        hidden=command.hidden,
    )


def refuse_given(*names: str, beside: str) -> None:
    """Raise UsageError if the running command has one of the named options, which `beside` would ignore."""
    for option in given(click.get_current_context(), *names):
        raise click.UsageError(f"{option} and {beside} exclude each other: give only one")


def ignore_given(*names: str, beside: str) -> None:
    """Warn if the running command has one of the named options, which mean nothing `beside` another."""
    ctx = click.get_current_context()
    for option in given(ctx, *names):
        ctx.obj.warn(f"{option} has no effect with {beside}")


def check_options(ctx: click.Context, words: Sequence[str]) -> None:
    """Warn, or raise UsageError, if the `words` after the command of `ctx` give one setting two values."""
    options = sum(word.startswith("-") for word in words)
    if options < 2 or (isinstance(ctx.command, click.Group) and not words[0].startswith("-")):
        return  # Most lines need no second parse.
    from plait.cli.repeated_options import check_repetitions

    check_repetitions(ctx, words)
