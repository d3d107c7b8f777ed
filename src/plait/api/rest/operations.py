"""A resource together with its command: its fields, its answer, and the command line for a request."""

import re
from collections.abc import Collection, Mapping, Sequence
from types import UnionType
from typing import Any, get_args, get_origin

import click

from plait.api.problems import Malformed
from plait.api.resources import P, Resource
from plait.api.rest import fields, pages
from plait.api.rest.synonyms import synonyms_of, translated
from plait.api.running.runner import ENDLESS
from plait.cli.declare import answer_of
from plait.cli.files import File
from plait.cli.main import cli
from plait.cli.remote.protocol import Call, find_command
from plait.cli.session import Session
from plait.model.checks import Invalid
from plait.model.slips import keyword_question

_NOT_FIELDS = ("--store", "--socket", "--project", "--output", "--quiet", "--verbose")
"""Options that the server decides, or that only shape text."""
_OPTION_OR_QUOTE = re.compile(r"'--[a-z0-9-]+'|(?<!\w)'[^']*'(?!\w)|`[^`]*`|(?<![\w-])--[a-z0-9-]+")
"""An option in a message, or a quoted value or command, whose options stay as they are."""


class Operation:
    """`placeholders`: the names in the path, without the project."""

    def __init__(self, resource: Resource) -> None:
        line = find_command(cli, resource.command.split(), Session())
        self.resource = resource
        self.command = line.command
        self.answer: Any = answer_of(line.command) or Any
        self.placeholders: list[str] = re.findall(r"\{(\w+)", resource.path.removeprefix(P))
        self.has_body = resource.method in ("POST", "PUT", "PATCH")
        self.is_list = resource.method == "GET" and _is_list(self.answer)
        self.status = 201 if line.name.endswith(("create", "add")) or line.name == "publish" else 200
        self.fields = {
            each.name: each for each in self._fields(line.rest) if each.name not in resource.without
        }
        self.streams_by = [name for name in self.fields if f"--{name}" in ENDLESS]
        self.synonyms = {each.name: each for each in synonyms_of(resource.command)}

    @property
    def field_names(self) -> list[str]:
        """The names of all fields that a request may have, apart from paging."""
        return list(self.fields | self.synonyms)

    def takes_null_as_default(self, field: fields.Field) -> bool:
        """Whether null means that the field is left out: in a new object, as in files and answers."""
        return self.resource.method in ("POST", "PUT") and not (
            field.clears or field.is_required or field.is_switch
        )

    def in_fields(self, message: str) -> str:
        """Return a command's message with the names of fields in the place of its options."""
        named = {option: name for each in self.fields.values() for option, name in each.spellings().items()}
        return _OPTION_OR_QUOTE.sub(lambda found: named.get(found[0].strip("'"), found[0]), message)

    @property
    def query(self) -> dict[str, fields.Field]:
        """The fields that the query may have."""
        paging = {each.name: each for each in pages.FIELDS} if self.is_list else {}
        return {} if self.has_body else self.fields | paging

    def call(self, path: Mapping[str, str], values: Mapping[str, Any]) -> Call:
        """Return the command line for a request. No value can become an option. Raises Malformed, Invalid."""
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
        files: dict[str, Sequence[File]] = {}
        options, arguments = ["--output=json"], [path[name] for name in self.placeholders]
        for name, field in self.fields.items():
            if values.get(name) == [] and field.clears is None and self.resource.method == "PATCH":
                raise Invalid(f"field {name!r} can't be cleared: give at least one value, or leave it out")
            if name in values:
                words = arguments if isinstance(field.param, click.Argument) else options
                words.extend(field.words(values[name], files))
            elif field.is_required:
                raise Malformed(f"field {name!r} is missing", "add it")
        return Call([*self.resource.command.split(), *options, "--", *arguments], files, path.get("project"))

    def _refuse_unknown(self, values: Mapping[str, Any]) -> None:
        known, answered = self.field_names, _answered(self.answer)
        if self.has_body and (
            read_only := [name for name in values if name in answered and name not in known]
        ):
            raise Malformed(
                f"this request can't set {', '.join(map(repr, read_only))}", f"use {', '.join(known)}"
            )
        refuse_unknown(values, known)

    def _fields(self, fixed: Sequence[str]) -> list[fields.Field]:
        params = self.command.params
        taken = len(self.placeholders) + sum(not word.startswith("--") for word in fixed)
        arguments = [fields.of_argument(each) for each in params if isinstance(each, click.Argument)][taken:]
        if parts := self.resource.arguments:
            arguments = [fields.Field(name, arguments[0].param, False, name == parts[-1]) for name in parts]
        options = [
            each
            for each in params
            if isinstance(each, click.Option)
            and not each.hidden
            and {*_NOT_FIELDS, *fixed}.isdisjoint(each.opts)
        ]
        return arguments + (fields.of_body(options) if self.has_body else fields.of_query(options))


def _is_list(kind: Any) -> bool:
    return all(map(_is_list, get_args(kind))) if isinstance(kind, UnionType) else get_origin(kind) is list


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
