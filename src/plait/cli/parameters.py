"""Types of options and arguments: values that people may write in several ways (`plait.model.spelling`)."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext
from enum import StrEnum
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

import click

from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.policy import Protocol

if TYPE_CHECKING:
    from plait.cli.rendering.table import Row
    from plait.intent import Intent

title_option = click.option(
    "--title", metavar="TEXT", help="A display name, which need not be unique; '' removes it."
)
"""A title can replace the name if only one object has it."""


class OneOf(click.Choice[str]):
    """One of several choices, in upper or lower case."""

    def __init__(self, choices: Iterable[str] | type[StrEnum]) -> None:
        super().__init__([str(each) for each in choices], case_sensitive=False)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        word = spelling.usual_word(value, self.choices).strip() if isinstance(value, str) else value
        return super().convert(word, param, ctx)


class ProtocolName(OneOf):
    """A protocol by name or number; its value is a `spelling.KnownProtocol`.

    Help and completion show the usual protocols, which `among` lists. ANY is valid only if it is among them.
    """

    def __init__(self, among: Iterable[Protocol]) -> None:
        self._among = tuple(among)
        super().__init__(self._among)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return _read(self, self._parse, value, param, ctx)

    def _parse(self, text: str) -> spelling.KnownProtocol:
        known = spelling.protocol(text)
        return known if known.protocol is not Protocol.ANY else spelling.protocol(text, self._among)


class Written(click.ParamType[Any]):
    """A value that one of the parsers of `plait.model.spelling` reads."""

    def __init__(self, name: str, parse: Callable[[str], Any]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return _read(self, self._parse, value, param, ctx)


SECONDS = Written("time", spelling.seconds)
PORTS = Written("ports", spelling.port_range)
PORT_LIST = Written("ports", partial(spelling.packets, None))


class CommaList(click.Option):
    """An option with values between commas, which may also be repeated. Its value is one text with commas."""

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append")

    def type_cast_value(self, ctx: click.Context, value: Any) -> str | None:
        if not isinstance(value, list):
            return value if isinstance(value, str) else None
        text = ",".join(value)
        for each in text.split(","):
            self.type.convert(each, self, ctx)
        return text


def _read(
    kind: click.ParamType[Any],
    parse: Callable[[str], Any],
    value: Any,
    param: click.Parameter | None,
    ctx: click.Context | None,
) -> Any:
    # click converts defaults, and values that it has converted, once more.
    if not isinstance(value, str):
        return value
    try:
        return parse(value)
    except Invalid as error:
        kind.fail(str(error), param, ctx)


def replaces_lists(
    read: "Callable[[Intent, str], Awaitable[Row]]",
) -> Callable[[click.Command], click.Command]:
    """Declare that a command's repeatable options replace whole lists: its help and its output state that.

    The first argument names an object. `read` returns the object's row for a name or an id.
    """

    def declare(command: click.Command) -> click.Command:
        lists = [each for each in command.params if isinstance(each, click.Option) and each.multiple]
        for each in lists:
            each.help = f"{each.help} Replaces the whole list."
        subject = next(each.name for each in command.params if isinstance(each, click.Argument))
        change = command.callback
        assert change is not None

        @wraps(change)
        def change_and_compare(**values: Any) -> None:
            from plait.cli.replacing import removals_reported

            is_replacing = any(values[each.name] for each in lists)
            with removals_reported(subject, values[subject], read) if is_replacing else nullcontext():
                change(**values)

        command.callback = change_and_compare
        return command

    return declare
