"""Facts about a command beyond its options: its answer, its examples, and how its options interact."""

from collections.abc import Callable
from typing import Any, TypeVar

import click
from click.core import ParameterSource

Callback = TypeVar("Callback", bound=Callable[..., Any])

_EXAMPLES = "\b\nExamples:"
"""click does not rewrap a paragraph that begins with a backspace."""


def answers(kind: Any) -> Callable[[Callback], Callback]:
    """Declare the type of the document that a command prints with `-o json`; of a stream, of each line."""

    def declare(callback: Callback) -> Callback:
        vars(callback)["answer"] = kind
        return callback

    return declare


def answer_of(command: click.Command) -> Any:
    """Return the type that `answers` declared; None without one."""
    return getattr(command.callback, "answer", None)


def on_server(send: Callable[..., int]) -> Callable[[Callback], Callback]:
    """Declare the client's part of a command that runs on the API's server, such as a question.

    `send` takes the command's context and a function that calls the server; it returns the exit code.
    """

    def declare(callback: Callback) -> Callback:
        vars(callback)["on_server"] = send
        return callback

    return declare


def examples(*lines: str) -> str:
    """Return the `epilog` of a command: lines for a shell, which a test parses."""
    return "\n  ".join((_EXAMPLES, *lines))


def examples_of(command: click.Command) -> list[str]:
    """Return the lines of a command's examples."""
    paragraph = (command.epilog or "").partition(_EXAMPLES)[2].partition("\n\n")[0]
    return [line.strip() for line in paragraph.splitlines() if line.strip()]


def given(ctx: click.Context, *names: str) -> list[str]:
    """Return the long spellings of the named options that are on the command line."""
    return [
        max(each.opts, key=len)
        for each in ctx.command.params
        if each.name in names and ctx.get_parameter_source(each.name) is ParameterSource.COMMANDLINE
    ]


def refuse_given(*names: str, beside: str) -> None:
    """Raise UsageError if the running command has one of the named options, which `beside` would ignore."""
    for option in given(click.get_current_context(), *names):
        raise click.UsageError(f"{option} and {beside} exclude each other: give only one")
