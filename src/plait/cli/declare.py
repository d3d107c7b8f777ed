"""Facts about a command beyond its options: its answer, and how its options interact."""

from collections.abc import Callable
from typing import Any

import click

from plait.cli.lazy import given
from plait.operations.operation import Decorated


def answers(kind: Any) -> Callable[[Decorated], Decorated]:
    """Declare the type of the document that a command without an operation prints with `-o json`."""

    def declare(callback: Decorated) -> Decorated:
        vars(callback)["answer"] = kind
        return callback

    return declare


def refuse_given(*names: str, beside: str) -> None:
    """Raise UsageError if the running command has one of the named options, which `beside` would ignore."""
    for option in given(click.get_current_context(), *names):
        raise click.UsageError(f"{option} and {beside} exclude each other: give only one")
