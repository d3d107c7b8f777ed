"""The fields of a request, derived from the options and arguments of a command.

--lease 1h                     "lease": "1h"
--subnet A --subnet B          "subnets": ["A", "B"] in a body, ?subnet=A&subnet=B in a query
--enabled/--disabled           "enabled": true or false
--ingress, --egress            "direction": "ingress" or "egress"
--host H, --no-host            "host": "H" or null, as in a merge patch (RFC 7396)
--user-data FILE               "user_data": the file's text
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any

import click
import msgspec

from plait.api.problems import Malformed
from plait.cli.files import File, FileContent
from plait.cli.parameters import CommaList, OneOf, ProtocolName, Written

_UNCOUNTED = ("dns", "ntp", "search", "multicast", "inside", "from", "to", "through")
_ALSO_NUMBERS = ("dscp", "family", "icmp_type", "number", "ports")
"""Fields that are text on the command line, and may be numbers in answers or files."""
_CLEARED_BY = {
    "mtu": "--auto-mtu",
    "title": "--title=",
    "import_targets": "--import-target=",
    "export_targets": "--export-target=",
}
"""Fields that no flag `--no-…` clears."""


@dataclass(frozen=True, slots=True)
class Field:
    """`clears`: the word for null or an empty list, if the field can be cleared."""

    name: str
    param: click.Parameter
    is_list: bool
    is_required: bool
    clears: str | None = None

    @property
    def item_type(self) -> Any:
        match self.param.type:
            case _ if _is_flag(self.param):
                return bool
            case click.types.IntParamType():
                return int
            case click.types.FloatParamType():
                return float
            case Written() | ProtocolName():
                return str | int | float
            case FileContent(takes_json=True):
                return str | dict[str, Any]
        return str | int if self.name in _ALSO_NUMBERS else str

    @property
    def is_switch(self) -> bool:
        """Whether the field is a flag without an opposite, such as `force` or `dry_run`."""
        return _is_flag(self.param) and not self.param.secondary_opts

    def spellings(self) -> dict[str, str]:
        """Return how a message names this field, for each of its options."""
        named = {each: repr(self.name) for each in self.param.opts if each.startswith("--")}
        named |= dict.fromkeys(self.param.secondary_opts, f"'{self.name}' = false")
        if self.clears is not None and not self.clears.endswith("="):
            named[self.clears] = f"'{self.name}' = null"
        return named

    def schema(self) -> dict[str, Any]:
        """Return the JSON schema. It only states limits: the command checks them, with a better message."""
        schema, kind = msgspec.json.schema(self.item_type), self.param.type
        if isinstance(kind, click.Choice) and self.item_type is str:
            schema["enum"] = list(kind.choices)
        if isinstance(kind, click.Choice) and self.name in _ALSO_NUMBERS:
            # Generators of clients refuse an enum of mixed types.
            texts, numbers = list(kind.choices), [int(each) for each in kind.choices]
            schema = {"anyOf": [{"type": "string", "enum": texts}, {"type": "integer", "enum": numbers}]}
        if isinstance(kind, click.IntRange | click.FloatRange):
            schema |= {
                name: limit
                for name, limit in (("minimum", kind.min), ("maximum", kind.max))
                if limit is not None
            }
        if isinstance(self.param, CommaList):
            schema = {"anyOf": [*schema["anyOf"], {"type": "array", "items": schema, "minItems": 1}]}
        if self.is_list:
            schema = {"type": "array", "items": schema}
        if self.clears is not None:
            schema = {"anyOf": [schema, {"type": "null"}]}
        text = getattr(self.param, "help", None) or f"{self.name.upper()} of the command."
        return schema | {
            "description": f"{text} Give the content." if isinstance(kind, FileContent) else text
        }

    def from_query(self, texts: Sequence[str]) -> Any:
        """Return the value that a query's texts stand for. Raises Malformed."""
        if not self.is_list and len(set(texts)) > 1:
            raise Malformed(f"field {self.name!r} is given twice", "give it once")
        values = [_from_text(text) if self.item_type in (bool, int, float) else text for text in texts]
        return values if self.is_list else values[0]

    def words(self, value: Any, files: dict[str, Sequence[File]]) -> Iterator[str]:
        """Yield the command line's words for a value, and add their `files`. Raises Malformed."""
        if self.clears is not None and value in (None, []):
            yield self.clears
            return
        for number, item in enumerate(self._items(value)):
            if isinstance(item, bool):
                yield from self.param.opts[:1] if item else self.param.secondary_opts[:1]
                continue
            text = str(item)
            if isinstance(self.param.type, FileContent):
                text = f"{self.name}[{number}]" if self.is_list else self.name
                content = (
                    item.encode() if isinstance(item, str) else msgspec.json.format(msgspec.json.encode(item))
                )
                files[text] = [File(text, content)]
            yield text if isinstance(self.param, click.Argument) else f"{_long(self.param)}={text}"

    def _items(self, value: Any) -> list[Any]:
        # An empty list is refused here: without the option, a rule would match every port.
        is_repeated = isinstance(self.param, CommaList) and isinstance(value, list) and bool(value)
        items = converted(self.name, value, list) if self.is_list or is_repeated else [value]
        return [converted(self.name, each, self.item_type) for each in items]


class _OneOfFlags(Field):
    """Several flags that set one value."""

    def words(self, value: Any, files: dict[str, Sequence[File]]) -> Iterator[str]:
        yield f"--{self.param.type.convert(self._items(value)[0], self.param, None)}"


def converted(name: str, value: Any, kind: Any) -> Any:
    """Return the value of the field `name` as that type. Raises Malformed."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        shown = msgspec.json.encode(value).decode()[:60]
        raise Malformed(f"field {name!r} can't be {shown}", str(error).lower()) from None


def of_argument(argument: click.Parameter) -> Field:
    word = argument.metavar if argument.metavar and argument.metavar.isalpha() else argument.name
    return Field(word.lower(), argument, argument.nargs != 1, argument.required)


def of_query(options: Sequence[click.Parameter]) -> list[Field]:
    fields: list[Field] = []
    for name, group in groupby(options, lambda each: each.name):
        first, *others = group
        if others:
            choices = OneOf(_long(each)[2:] for each in (first, *others))
            fields.append(_OneOfFlags(name, click.Option([f"--{name}"], type=choices), False, False))
        else:
            fields.append(Field(_long(first)[2:].replace("-", "_"), first, first.multiple, first.required))
    return fields


def of_body(options: Sequence[click.Parameter]) -> list[Field]:
    flags = {_long(each) for each in options if _is_flag(each)}
    fields = []
    for field in of_query(options):
        name = _plural(field.name) if field.is_list else field.name
        negations = flags.intersection(f"--no-{each}".replace("_", "-") for each in (field.name, name))
        clears = next(iter(negations), _CLEARED_BY.get(name))
        is_known = clears is not None and (clears in flags or clears.endswith("="))
        fields.append(replace(field, name=name, clears=clears if is_known else None))
    folded = {field.clears for field in fields}
    return [field for field in fields if _long(field.param) not in folded]


def _is_flag(param: click.Parameter) -> bool:
    return isinstance(param, click.Option) and param.is_flag


def _long(option: click.Parameter) -> str:
    return next(each for each in option.opts if each.startswith("--"))


def _plural(name: str) -> str:
    return name if name in _UNCOUNTED else f"{name}es" if name.endswith("s") else f"{name}s"


def _from_text(text: str) -> Any:
    """Return the number or truth value that `text` spells, or else the text."""
    try:
        return msgspec.json.decode(text.lower(), type=bool | int | float)
    except msgspec.DecodeError:
        return text
