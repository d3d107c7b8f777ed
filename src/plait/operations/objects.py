"""The flags and the plain operations that follow from an object's table of fields."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from enum import StrEnum
from functools import partial, wraps
from operator import methodcaller
from types import GenericAlias
from typing import Any, Generic, Literal, Protocol, TypeVar

import click

from plait.fields.table import BY_EMPTY_VALUE, Field, Flag, fields_of
from plait.intent import Intent, IntentError
from plait.model.checks import Invalid
from plait.model.messages import Message
from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import (
    Context,
    Operation,
    Operations,
    UsageError,
    Work,
    names_of,
    object_option,
)
from plait.operations.parameters import Clearable, OneOf, Written
from plait.operations.results import Remark, Result, Row, deleted, detailed, named

E = TypeVar("E")
R = TypeVar("R", bound=Row)

Settings = dict[str, Any]
"""The fields that a request has given, as keywords of `Intent`."""

_MOST_REMOVALS_SHOWN = 10


def create_flags(table: type, order: str = "", *others: click.Option) -> Callable[[Work], Work]:
    """Add the table's flags for a new object, and pass the given ones to the operation as `settings`.

    `order` has the names of the flags that come first in the help, also those of `others`. The rest follow in
    the order of the table.
    """
    return _flags(table, "create", order, others)


def set_flags(table: type, order: str = "") -> Callable[[Work], Work]:
    """As `create_flags`, for changing an object. `--name` comes first, and is one of the `settings`."""
    rename = click.Option(["--name"], metavar="NAME", help="New name.")

    def decorate(work: Work) -> Work:
        @wraps(work)
        async def renaming(
            context: Context, *, name: str | None, settings: Settings, **values: Any
        ) -> Result[Any]:
            return await work(
                context, settings=settings if name is None else {**settings, "name": name}, **values
            )

        return _flags(table, "set", f"name {order}", [rename])(renaming)

    return decorate


class _FieldOption:
    """A field as an option of one operation, with the flag that clears it."""

    def __init__(self, field: Field, flag: Flag, verb: str) -> None:
        self.field = field
        self._flag = flag
        self._name = field.attribute.removesuffix("_")
        self._clearing: click.Option | None = None
        if flag.clear not in (None, BY_EMPTY_VALUE) and (verb == "set" or not (flag.help or flag.set)):
            assert flag.clear is not None
            self._clearing = click.Option(
                [flag.clear[0], f"no_{self._name}"], is_flag=True, help=flag.clear[1]
            )
        self._option = self._declared(verb)
        self.options = [self._option] if self._clearing is None else [self._option, self._clearing]

    def _declared(self, verb: str) -> click.Option:
        field, flag = self.field, self._flag
        names = [word for word in flag.spelling.split() if word.startswith("--")]
        about: dict[str, Any] = {
            "help": getattr(flag, verb) or flag.help or None,
            "metavar": flag.spelling.removeprefix(" ".join(names)).strip() or None,
            "multiple": field.is_list,
            "required": flag.is_required and verb == "create",
        }
        if field.type is bool:
            about |= {"default": None} if "/" in names[0] else {"is_flag": True}
        elif flag.is_time:
            about["type"] = Written("time", field.read)
        elif issubclass(field.type, StrEnum):
            about["type"] = OneOf(field.type)
        elif field.type is int:
            about["type"] = int
        if flag.shows_default and verb == "create":
            about |= {"default": str(field.default), "show_default": True}
        if kind := flag.completes or field.refers_to:
            about["shell_complete"] = names_of(kind)
        if self._clearing is None and flag.clear != BY_EMPTY_VALUE:
            return click.Option([*names, self._name], **about)
        return Clearable([*names, self._name], cleared_by=self._clearing, **about)

    def take(self, values: dict[str, Any], settings: Settings) -> None:
        """Move the field from an operation's `values` to `settings`, if given. Raises UsageError, Invalid."""
        field, flag, value = self.field, self._flag, values.pop(self._name)
        is_given = value is not None and value != ()
        if self._clearing is not None and values.pop(f"no_{self._name}"):
            if is_given:
                both = f"{self._option.opts[0]} and {self._clearing.opts[0]}"
                conflict = Message.quoting(flag.conflict or f"{both} exclude each other")
                raise UsageError(conflict.problem, conflict.remedy)
            settings[field.setting] = () if field.is_list else None
        elif not is_given:
            return
        elif flag.is_time or flag.is_unread:
            settings[field.setting] = value
        elif issubclass(field.type, StrEnum):
            settings[field.setting] = field.type(value)
        else:
            if flag.takes_commas:
                value = tuple(word for text in value for word in text.replace(",", " ").split() or [text])
            is_emptied = field.is_list and flag.clear == BY_EMPTY_VALUE
            settings[field.setting] = field.read(tuple(filter(None, value)) if is_emptied else value)


def _flags(
    table: type, verb: Literal["create", "set"], order: str, others: Sequence[click.Option]
) -> Callable[[Work], Work]:
    fields = [
        _FieldOption(field, flag, verb)
        for field in fields_of(table).values()
        for flag in field.flags
        if flag.help is not None or getattr(flag, verb) is not None
    ]
    first = [f"--{name}" for name in order.split()]

    def rank(*options: click.Option) -> int:
        return next((first.index(each.opts[0]) for each in options if each.opts[0] in first), len(first))

    # A flag that clears a setting follows that setting's flag, unless the order names it.
    ranks = {each: rank(each) for each in others}
    ranks |= {each: rank(each, *field.options) for field in fields for each in field.options}

    def decorate(work: Work) -> Work:
        @wraps(work)
        async def collect(context: Context, **values: Any) -> Result[Any]:
            settings: Settings = {}
            for each in fields:
                each.take(values, settings)
            return await work(context, settings=settings, **values)

        # click's decorators collect the parameters in this list, the last one first.
        vars(collect).setdefault("__click_params__", []).extend(sorted(ranks, key=ranks.__getitem__)[::-1])
        return collect

    return decorate


def replaces_lists(read: Callable[[Intent, str], Awaitable[Row]]) -> Callable[[Operation], Operation]:
    """Declare that an operation's repeatable options replace whole lists: its help and its text state that.

    The first argument names an object. `read` returns the object's row for a name or an id.
    """

    def declare(operation: Operation) -> Operation:
        lists = [each for each in operation.params if isinstance(each, click.Option) and each.multiple]
        for each in lists:
            each.help = f"{each.help} Replaces the whole list."
        kind = next(each.name for each in operation.params if isinstance(each, click.Argument))
        change = operation.work

        async def row(context: Context, ref: str) -> Row | None:
            """Return None if the object can't be read: the change itself reports why."""
            try:
                return await read(context.intent, ref)
            except (IntentError, Invalid):
                return None

        async def change_and_compare(context: Context, **values: Any) -> Result[Any]:
            is_compared = context.is_for_people and any(values[each.name] for each in lists)
            before = await row(context, values[kind]) if is_compared else None
            result = await change(context, **values)
            if before is None or (after := await row(context, before["id"])) is None:
                return result
            remarks = (
                Remark(f"{kind} {after['name']} no longer has {removal}: the new list replaced the old")
                for removal in _removals(before, after)
            )
            return result.followed_by(*remarks)

        operation.work = change_and_compare
        return operation

    return declare


def _removals(before: Row, after: Row) -> Iterator[str]:
    """Yield a text like "groups a, b" for each list that lost items."""
    for field, items in before.items():
        if isinstance(items, list) and (lost := [each for each in items if each not in after[field]]):
            more = f" and {len(lost) - _MOST_REMOVALS_SHOWN} more" if len(lost) > _MOST_REMOVALS_SHOWN else ""
            yield f"{field.replace('_', ' ')} {', '.join(lost[:_MOST_REMOVALS_SHOWN])}{more}"


class Objects(Protocol[E]):
    """The part of `Intent` that has the objects of one kind."""

    async def get(self, ref: str, /) -> E: ...

    async def list(self) -> list[E]: ...


class Collection(Generic[E, R]):
    """The objects of one kind, for their operations. `rows` returns a row for each of some objects.

    `argument`: the word for an object in the help; `noun`: in the text. `named_by`: the field that names an
    object without a name.
    """

    def __init__(
        self,
        operations: Operations,
        kind: type[E],
        of: Callable[[Intent], Objects[E]],
        rows: Callable[[Intent, Sequence[E]], Awaitable[list[R]]],
        row: type[R],
        *,
        argument: str = "",
        noun: str = "",
        named_by: str = "name",
    ) -> None:
        self._operations = operations
        self._kind: Any = kind
        self._of = of
        self._row: Any = row
        self._noun = noun or operations.path
        self._named_by = named_by
        self.rows = rows
        word, names = argument or operations.path, names_of(vars(kind)["kind"])
        self.argument = click.argument(word, shell_complete=names)
        """The argument that names one object."""
        self.arguments = click.argument(
            "refs", metavar=f"{word.upper()}...", nargs=-1, required=True, shell_complete=names
        )
        """The argument `refs`, which names several objects."""

    async def row(self, intent: Intent, thing: E) -> R:
        return (await self.rows(intent, [thing]))[0]

    async def read(self, intent: Intent, ref: str) -> R:
        """Return the row of an object by its name or id. Raises NotFound."""
        return await self.row(intent, await self._of(intent).get(ref))

    async def find(self, intent: Intent, refs: Sequence[str]) -> list[E]:
        """Return each of the named objects once. Raises NotFound."""
        found: list[Any] = [await self._of(intent).get(each) for each in dict.fromkeys(refs)]
        return list({each.id: each for each in found}.values())

    async def named(self, context: Context, thing: E) -> Result[R]:
        """Return the result of an operation that has created or changed an object."""
        return named(await self.row(context.intent, thing), of=self._named_by)

    def deleted(self, rows: list[R]) -> Result[list[R]]:
        return deleted(self._noun, rows, of=self._named_by)

    def plain_list(
        self,
        help: str,
        of: ListOf,
        *lines: str,
        read: Callable[..., Awaitable[list[E]]] | None = None,
        network: str = "",
    ) -> None:
        """Declare `list`. `read` returns the objects of a project or of all, and imports less than `Intent`.

        `network` is the help of `--network`, if the objects are in networks; `read` then takes that keyword.
        """

        async def list_(listed: Listing, **within: str | None) -> Result[list[R]]:
            index = methodcaller("of_network" if within else "by_name", self._kind, *within.values())
            if read is None:
                return await listed.run(lambda intent: self._of(intent).list(), index, self.rows)
            return await listed.read(partial(read, **within), index, self.rows)

        work = list_options(of)(list_)
        work = object_option("--network", help=network)(work) if network else work
        declare = self._operations.operation("list", *lines, help=help, only_reads_store=True)
        declare(work).value_type = GenericAlias(list, self._row)

    def plain_show(self, help: str, *lines: str) -> None:
        """Declare `show`."""

        async def show(context: Context, **ref: str) -> Result[R]:
            return detailed(await self.read(context.intent, *ref.values()))

        self._operations.operation("show", *lines, help=help)(self.argument(show)).value_type = self._row

    def plain_delete(self, help: str, *lines: str, force: str = "") -> None:
        """Declare `delete`. `force` is the help of `--force`, if the objects can take their parts along."""

        async def delete(context: Context, refs: Sequence[str], **cascade: bool) -> Result[list[R]]:
            intent = context.intent
            objects: Any = self._of(intent)
            found: list[Any] = await self.find(intent, refs)
            rows = await self.rows(intent, found)
            for each in found:
                await objects.delete(each.id, **cascade)
            return self.deleted(rows)

        work = click.option("--force", "cascade", is_flag=True, help=force)(delete) if force else delete
        declared = self._operations.operation("delete", *lines, help=help)(self.arguments(work))
        declared.value_type = GenericAlias(list, self._row)
