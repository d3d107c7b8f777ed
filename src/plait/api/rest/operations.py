"""An operation as REST has it: its fields, the values of its parameters for a request, and its answer.

A page of a list begins after a position, so concurrent changes skip and repeat no other row. A list that has
an index reads only the rows of its page. Other lists are read whole, and cut here.
"""

import re
import sys
from collections.abc import Collection, Mapping, Sequence
from functools import cache, cached_property
from types import UnionType
from typing import Any, get_args, get_origin

import click
import msgspec
from click.core import ParameterSource

from plait.api.problems import Malformed
from plait.api.resource import P, Resource
from plait.api.rest import fields
from plait.api.rest.fields import synonyms_of, translated
from plait.model.checks import Invalid
from plait.model.typos import keyword_question
from plait.operations.operation import ENDLESS, Page
from plait.operations.parameters import CommaList

_NOT_FIELDS = ("--socket", "--verbose")
"""Options that the server decides, or that only shape text."""
_OPTION_OR_QUOTE = re.compile(r"'--[a-z0-9-]+'|(?<!\w)'[^']*'(?!\w)|`[^`]*`|(?<![\w-])--[a-z0-9-]+")
"""An option in a message, or a quoted value or command, whose options stay as they are."""

PAGE_FIELDS = fields.of_query(
    [
        click.Option(
            ["--limit"], type=click.IntRange(1), help="Maximum number of rows in the page [default: all]."
        ),
        click.Option(["--after"], help="The `next` of the previous page."),
        click.Option(
            ["--order"],
            type=click.Choice(["name"]),
            help="Let pages follow the order of names with any filter. Each page then reads the whole list.",
        ),
    ]
)
_IDENTITY = ("project", "name", "id")


class Warnings(list[str]):
    """The warnings of one request. The callbacks of options get it in the place of a command's session."""

    def warn(self, text: str) -> None:
        self.append(text)


class RestOperation:
    """`placeholders`: the names in the path, without the project."""

    def __init__(self, resource: Resource) -> None:
        self.resource = resource
        self.command = resource.operation
        self.answer: Any = resource.operation.value_type
        self.placeholders: list[str] = re.findall(r"\{(\w+)", resource.path.removeprefix(P))
        self.has_body = resource.method in ("POST", "PUT", "PATCH")
        self.is_list = resource.method == "GET" and _is_list(self.answer)
        self.status = 201 if self.command.name in ("create", "add", "publish") else 200
        self._arguments = [each for each in self.command.params if isinstance(each, click.Argument)]
        self._fixed = [word for word in resource.fixed if not word.startswith("--")]
        self.fields = {each.name: each for each in self._fields() if each.name not in resource.without}
        self.streams_by = [name for name, each in self.fields.items() if each.param.name in ENDLESS]
        self.synonyms = {each.name: each for each in synonyms_of(resource.command)}

    @cached_property
    def field_names(self) -> list[str]:
        """The names of all fields that a request may have, apart from paging."""
        return list(self.fields | self.synonyms)

    def takes_null_as_default(self, field: fields.RequestField) -> bool:
        """Whether null means that the field is left out: in a new object, as in files and answers."""
        return self.resource.method in ("POST", "PUT") and not (
            field.clearing or field.is_required or field.is_switch
        )

    def in_fields(self, message: str) -> str:
        """Return an operation's message with the names of fields in the place of its options."""
        named = {option: name for each in self.fields.values() for option, name in each.spellings().items()}
        return _OPTION_OR_QUOTE.sub(lambda found: named.get(found[0].strip("'"), found[0]), message)

    @cached_property
    def query(self) -> dict[str, fields.RequestField]:
        """The fields that the query may have."""
        paging = {each.name: each for each in PAGE_FIELDS} if self.is_list else {}
        return {} if self.has_body else self.fields | paging

    def given(self, path: Mapping[str, str], values: Mapping[str, Any]) -> list[fields.ParameterValue]:
        """Return the values that a request gives to the operation's parameters. Raises Malformed, Invalid."""
        self._refuse_unknown(values)
        values = {
            name: value
            for name, value in translated(self.resource.command, values, path).items()
            if value is not None or not self.takes_null_as_default(self.fields[name])
        }
        # Without any flag `unset` removes everything, also what a false field was meant to keep.
        if self.command.name == "unset" and values and not any(values.values()):
            raise Malformed(
                "no field is true, so nothing would be removed",
                "set the fields of the parts to remove to true",
            )
        first = zip(
            self._arguments[len(self._fixed) :], (path[name] for name in self.placeholders), strict=False
        )
        given = [fields.ParameterValue(argument, text, text) for argument, text in first]
        for name, field in self.fields.items():
            if values.get(name) == [] and field.clearing is None and self.resource.method == "PATCH":
                raise Invalid(f"field {name!r} can't be cleared", "give at least one value, or leave it out")
            if name in values:
                given.extend(field.given(values[name]))
            elif field.is_required:
                raise Malformed(f"field {name!r} is missing", "add it")
        return given

    def words(self, given: Sequence[fields.ParameterValue]) -> list[str]:
        """Return the command line that is equivalent to a request."""
        arguments = [each.word for each in given if isinstance(each.param, click.Argument)]
        options = [each.word for each in given if isinstance(each.param, click.Option)]
        return [*self.resource.command.split(), "--output=json", *options, "--", *arguments]

    def values(
        self, given: Sequence[fields.ParameterValue], warnings: Warnings | None = None
    ) -> dict[str, Any]:
        """Return the values of all parameters, converted as for a command. Raises UsageError, Invalid."""
        lists: dict[click.Parameter, list[Any]] = {}
        for each in given:
            lists.setdefault(each.param, []).append(each.value)
        # A required parameter refuses an empty list.
        lists |= {
            each.param: [] for each in self.fields.values() if each.is_required and each.param not in lists
        }
        ctx = click.Context(self.command, obj=Warnings() if warnings is None else warnings)
        ctx.params = dict(self._defaults)
        for param in sorted(lists, key=lambda each: (not each.is_eager, isinstance(each, click.Argument))):
            assert param.name is not None
            is_list = param.multiple or param.nargs != 1 or isinstance(param, CommaList)
            ctx.set_parameter_source(param.name, ParameterSource.COMMANDLINE)
            try:
                ctx.params[param.name] = param.process_value(
                    ctx, lists[param] if is_list else lists[param][0]
                )
            except click.BadParameter as error:
                error.ctx, error.param = ctx, error.param or param
                raise
        return ctx.params

    @cached_property
    def _defaults(self) -> dict[str, Any]:
        """The values of a request without fields."""
        return self.command.make_context(None, list(self.resource.fixed), resilient_parsing=True).params

    def _refuse_unknown(self, values: Mapping[str, Any]) -> None:
        known, answered = self.field_names, _answered(self.answer)
        if self.has_body and (
            read_only := [name for name in values if name in answered and name not in known]
        ):
            raise Malformed(
                f"this request can't set {', '.join(map(repr, read_only))}", f"use {', '.join(known)}"
            )
        refuse_unknown(values, known)

    def _fields(self) -> list[fields.RequestField]:
        taken = len(self._fixed) + len(self.placeholders)
        arguments = [fields.of_argument(each) for each in self._arguments[taken:]]
        if parts := self.resource.arguments:
            arguments = [
                fields.RequestField(name, arguments[0].param, False, name == parts[-1]) for name in parts
            ]
        options = [
            each
            for each in self.command.params
            if isinstance(each, click.Option)
            and not each.hidden
            and {*_NOT_FIELDS, *self.resource.fixed}.isdisjoint(each.opts)
        ]
        return arguments + (fields.of_body(options) if self.has_body else fields.of_query(options))


def _is_list(kind: Any) -> bool:
    return all(map(_is_list, get_args(kind))) if isinstance(kind, UnionType) else get_origin(kind) is list


@cache
def _answered(kind: Any) -> set[str]:
    """Return the fields of an answer, or of its items."""
    return set(getattr(kind, "__annotations__", ())).union(*map(_answered, get_args(kind)))


def refuse_unknown(given: Collection[str], known: Collection[str]) -> None:
    """Raise Malformed for a field that the resource does not have: ignoring it would hide a typo.

    The remedy is never to leave the field out, because it may have been meant to limit the request.
    """
    for name in given:
        if name not in known:
            others = f"use {', '.join(known)}" if known else "this request takes no fields"
            raise Malformed(f"there is no field {name[:60]!r} here", keyword_question(name, known) or others)


def requested_page(*, limit: Any = None, after: str = "", order: str | None = None) -> Page | None:
    """Return the page that a request asks for; None stands for the whole list. Raises Malformed."""
    if limit is not None and (type(limit) is not int or limit < 1):
        raise Malformed(f"field 'limit' can't be {limit!r}", "give a number of 1 or more")
    if order not in (None, "name"):
        raise Malformed(f"field 'order' can't be {order[:60]!r}", "give 'name', or use 'sort' within a page")
    return Page(after, limit or sys.maxsize, by_name=order is not None) if limit or after else None


def page_of(rows: Sequence[Any], page: Page | None) -> dict[str, Any]:
    """Return the answer to a request for a list, with the page's rows in the order of `rows`."""
    if page is None or page.is_cut:
        return {"items": rows, "next": page and page.next}
    identities = [_identity(row) for row in rows]
    later = sorted(each for each in identities if each > page.after)
    chosen = set(later[: page.size])
    return {
        "items": [row for row, identity in zip(rows, identities, strict=True) if identity in chosen],
        "next": max(chosen) if later and later[-1] not in chosen else None,
    }


def _identity(row: Any) -> str:
    if isinstance(row, dict) and row.get("name"):
        return ",".join(str(row[field]) for field in _IDENTITY if field in row)
    return msgspec.json.encode(row).decode()
