"""The options that all lists share: filters, `--sort`, `--watch`, `--all-projects`.

An operation declares them by `list_options`. It hands its `Listing` a function that finds all objects, the
index in which a page of them is found, and a function that makes their rows.
"""

import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing
from functools import partial, wraps
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, TypeVar

import click

from plait.operations.operation import Context, Page, UsageError, Work
from plait.operations.parameters import OneOf
from plait.operations.results import ChangedRows, Columns, Result, Row, Table

if TYPE_CHECKING:
    from plait.intent import Intent
    from plait.intent.paging import Batches, IndexWalk, PageEntry
    from plait.operations.selection import Selection
    from plait.store.api import Reader

Rows = Sequence[Row]
R = TypeVar("R", bound=Row)
E = TypeVar("E")
RowsOf = Callable[["Intent", Sequence[E]], Awaitable[Sequence[R]]]
"""Returns one row for each of some objects."""
Index = Callable[["IndexWalk"], "Batches"]

_FILTERS = {
    "state": ("STATE", "Only rows in this state"),
    "host": ("HOST", "Only rows of this host"),
    "network": ("NETWORK", "Only rows of the network with this name"),
    "address": ("ADDRESS", "Only rows with this address, or one in this prefix"),
    "mac": ("MAC", "Only rows with this MAC"),
    "label": ("KEY[=VALUE]", "Only rows with this label"),
}

filter_option = click.option(
    "-f",
    "--filter",
    multiple=True,
    metavar="FIELD[!]=VALUE",
    help="Only rows with (=) or without (!=) this value in a field of -o json; * matches any text; "
    "repeatable.",
)
sort_option = click.option(
    "--sort",
    multiple=True,
    metavar="[-]FIELD",
    help="Sort by this field, descending with a leading -; repeatable.",
)
watch_option = click.option("-w", "--watch", is_flag=True, help="Keep printing changes until Ctrl-C.")

POLL_S = 1.0
_PROJECTS_AT_ONCE = 20
_SAME = "remains"
"""As long as the longest other change, which keeps the columns in place."""


class OwnFilter(NamedTuple):
    """A `--filter` that its list applies itself."""

    name: str
    is_excluded: bool
    value: str


class ListOf(NamedTuple):
    """The description of a list."""

    row: Any
    """The TypedDict of its rows. If they have a `project`, the list takes `--all-projects`."""
    columns: Columns
    filters: Mapping[str, Sequence[str]] = {}
    """The fields that each of its filters looks at, by the filter's name in `_FILTERS`."""
    states: Sequence[str] = ()
    """The choices of `--state`."""
    key: Sequence[str] = ("id",)
    """The fields that identify a row within its project."""
    name: str = "name"
    """The fields that `-o name` prints, with spaces between."""
    in_short: Callable[[Any], Row] = dict
    """Turns a row into the one for tables."""
    own_filters: Sequence[str] = ()
    """The names in `--filter` that are no fields. The list gets these in `Listing.own_filters`."""


def row_by_row(row: Callable[[E], R]) -> RowsOf[E, R]:
    """Return the function for rows that need nothing but their objects."""

    async def rows(_: "Intent", things: Sequence[E]) -> list[R]:
        return [row(each) for each in things]

    return rows


class Listing:
    """One call of a list: reads, selects and sorts its rows, once or after every change."""

    def __init__(
        self, context: Context, of: ListOf, selection: "Selection | None", *, all_projects: bool, watch: bool
    ) -> None:
        self.context = context
        self._of = of
        self._selection = selection
        self.is_watched = watch
        self._name = f"project {of.name}" if all_projects else of.name
        self.all_projects = all_projects
        self.columns = of.columns
        self.in_short = of.in_short
        self.own_filters: Sequence[OwnFilter] = ()
        self.asked: Mapping[str, Sequence[str]] = {}
        """The values of its options that filter, like `host`."""
        self.named: Callable[[Row], Row] = lambda row: row
        """Turns a row into the one for `-o name`."""
        self.is_polled = False
        """Whether the rows change without a change of the store."""
        self.document: Callable[[Rows], Any] = list
        """Builds the JSON or YAML document from the rows."""
        self.keeps: Callable[[Any], bool] = lambda thing: True
        """Whether an object passes those options of the list that have no index."""
        self.order: Callable[[Any], Any] = itemgetter("name")
        """The key by which the rows of one page are sorted."""

    async def read(
        self, find: "Callable[[Reader, str | None], Awaitable[Iterable[E]]]", index: Index, rows: RowsOf[E, R]
    ) -> Result[list[R]]:
        """Return the rows of the objects of a project, or of all (None). Starts faster than `run`."""

        async def whole(intent: "Intent") -> Rows:
            found = await find(intent.store, None if self.all_projects else intent.project)
            return await rows(intent, list(filter(self.keeps, found)))

        return await self._of_store(whole, index, rows)

    async def run(
        self, find: "Callable[[Intent], Awaitable[Iterable[E]]]", index: Index | None, rows: RowsOf[E, R]
    ) -> Result[list[R]]:
        """Return the rows of the objects of an intent's project; with `--all-projects` of each."""

        async def of_one(intent: "Intent") -> Rows:
            return await rows(intent, list(filter(self.keeps, await find(intent))))

        whole = partial(_of_all_projects, of_one) if self.all_projects else of_one
        return await self._of_store(whole, index, rows)

    async def whole(self, rows: "Callable[[Intent], Awaitable[Sequence[R]]]") -> Result[list[R]]:
        """Return `rows` that depend on each other, so that each page reads them all."""
        return await self._of_store(rows, None, row_by_row(dict))

    async def ask(self, rows: Callable[[], Awaitable[Rows]]) -> Result[Any]:
        """Return `rows` that come from the agent of this host."""
        if self.is_watched:
            await self._follow(polled(rows))
        return self._result(self._selected_rows(await rows()))

    @property
    def is_plain_table(self) -> bool:
        """Whether a person reads one project's whole list, once."""
        return self.context.is_for_people and not (self.is_watched or self.all_projects or self._selection)

    async def _page(self, page: Page, index: Index, rows: RowsOf[Any, Row], intent: "Intent") -> Rows:
        """Return the rows of the caller's page. If filters reject rows, read on until the page is full."""
        from plait.intent.paging import IndexWalk

        if not re.fullmatch(r"[\w.:/-]*", page.after, re.ASCII):
            raise UsageError("field 'after' is not the 'next' of a page of this list", "begin without it")
        # One more row shows whether a next page exists.
        walk = IndexWalk(
            intent.store, None if self.all_projects else intent.project, page.after, page.size + 1
        )
        found: dict[str, Row] = {}
        async for batch in index(walk):
            found |= await self._selected(intent, rows, [each for each in batch if self.keeps(each.thing)])
            if len(found) > page.size:
                break
        positions = list(found)[: page.size]
        page.is_cut, page.next = True, positions[-1] if len(found) > page.size else None
        return sorted((found[each] for each in positions), key=self.order)

    async def _selected(
        self, intent: "Intent", rows: RowsOf[Any, Row], entries: "Sequence[PageEntry]"
    ) -> dict[str, Row]:
        """Return the rows of those entries that pass the filters, by position."""
        from plait.store.api import MAX_COMMIT_OPS

        found: dict[str, Row] = {}
        # For more objects at once, `rows` would read whole prefixes instead of single keys.
        for first in range(0, len(entries), MAX_COMMIT_OPS):
            for project, run in groupby(entries[first : first + MAX_COMMIT_OPS], attrgetter("project")):
                some = list(run)
                made = await rows(intent.within(project or intent.project), [each.thing for each in some])
                found |= {each.position: row for each, row in zip(some, made, strict=True)}
        return {at: row for at, row in found.items() if self._selection is None or self._selection.of([row])}

    async def _of_store(
        self, whole: "Callable[[Intent], Awaitable[Rows]]", index: Index | None, rows: RowsOf[Any, Row]
    ) -> Result[Any]:
        page, intent = self.context.page, self.context.intent
        part = partial(self._page, page, index, rows) if page and index and not page.by_name else whole
        read = partial(part, intent)
        if self.is_watched:
            from plait.store.follow import reread

            self.context.refuse_missing_store()
            await self._follow(polled(read) if self.is_polled else reread(self.context.store, read))
        found = await read()
        if not found and "project" in self._of.row.__annotations__ and not self.all_projects:
            await self.context.refuse_unknown_project()
        return self._result(self._selected_rows(found))

    async def _follow(self, states: AsyncGenerator[Rows, None]) -> NoReturn:
        """Send the first state, and each one that differs from the one before.

        Programs get the whole list again, so they keep no state. People get the rows that changed.
        """
        before: Rows | None = None
        async with aclosing(states):
            while True:
                rows = self._selected_rows(await anext(states))
                if rows != before:
                    both, changed = marked(before, rows, self._of.key)
                    text = [ChangedRows(both, self._columns("change"), changed)]
                    names = [self.named(both[index]) for index in changed]
                    self.context.send(Result(self.document(rows), text, self._name, names, is_streamed=True))
                before = rows

    def _result(self, rows: Rows) -> Result[Any]:
        return Result(
            self.document(rows), [Table(rows, self._columns())], self._name, [*map(self.named, rows)]
        )

    def _columns(self, *first: str) -> Columns:
        project = ("project",) if self.all_projects else ()
        return self.columns._replace(always=(*first, *project, *self.columns.always))

    def _selected_rows(self, rows: Rows) -> Rows:
        if self.all_projects:
            rows = sorted(rows, key=lambda row: row["project"])
        if self._selection is not None:
            rows = self._selection.of(rows)
        return [self.in_short(row) for row in rows] if self.context.is_for_people else rows


async def _of_all_projects(rows: "Callable[[Intent], Awaitable[Rows]]", intent: "Intent") -> Rows:
    """Return the rows of each project. The projects share their reads, unless the store is a local file."""
    import asyncio

    from plait.intent.lookup.listing import projects
    from plait.store.reads import portions
    from plait.store.shared_reads import SharedReads

    names = list(await projects(intent.store))
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return [row for name in names for row in await rows(intent.within(name))]
    shared, found = intent.on(SharedReads(intent.store)), list[Rows]()
    for portion in portions(names, _PROJECTS_AT_ONCE):
        found += await asyncio.gather(*(rows(shared.within(name)) for name in portion))
    return [row for own in found for row in own]


def list_options(of: ListOf) -> Callable[[Work], Work]:
    """Add the options of a list to an operation, and pass it a `Listing` in place of its context."""

    def decorate(work: Work) -> Work:
        @wraps(work)
        async def call(
            context: Context, *, all_projects: bool = False, watch: bool = False, **options: Any
        ) -> Result[Any]:
            asked = {name: options.pop(name, ()) for name in (*of.filters, "filter", "sort")}
            own = {text: _own_filter(text, of.own_filters) for text in asked["filter"]}
            asked["filter"] = [text for text in asked["filter"] if own[text] is None]
            selection = None
            if any(asked.values()):
                from plait.operations.selection import Selection

                selection = Selection(tuple(of.row.__annotations__), of.filters, asked)
            listing = Listing(context, of, selection, all_projects=all_projects, watch=watch)
            listing.asked, listing.own_filters = asked, list(filter(None, own.values()))
            return await work(listing, **options)

        decorated: Work = call
        for option in reversed(list(_options(of))):
            decorated = option(decorated)
        return decorated

    return decorate


def _own_filter(text: str, names: Sequence[str]) -> OwnFilter | None:
    written, has_value, value = text.partition("=")
    name = written.removesuffix("!").strip().lower()
    return (
        OwnFilter(name, written.endswith("!"), value.removeprefix("="))
        if has_value and name in names
        else None
    )


def _options(of: ListOf) -> Iterator[Callable[[Work], Work]]:
    for name in of.filters:
        metavar, about = _FILTERS[name]
        choices = OneOf(of.states) if name == "state" and of.states else None
        yield click.option(
            f"--{name}",
            multiple=True,
            type=choices,
            metavar=None if choices else metavar,
            help=f"{about}; repeatable.",
        )
    yield from (filter_option, sort_option)
    if "project" in of.row.__annotations__:
        yield click.option("-A", "--all-projects", is_flag=True, help="List the rows of all projects.")
    yield watch_option


async def polled(read: Callable[[], Awaitable[Rows]]) -> AsyncGenerator[Rows, None]:
    """Yield answers of an agent, which announces no changes, for ever."""
    import asyncio

    while True:
        yield await read()
        await asyncio.sleep(POLL_S)


def marked(before: Rows | None, after: Rows, key: Sequence[str]) -> tuple[list[Row], list[int]]:
    """Return the rows of two states of a list with a field `change`, and the indexes of those that differ.

    `before` is None at the start. The fields `key` identify a row within its project.
    """
    old, new = (
        {tuple(row.get(field) for field in ("project", *key)): row for row in rows}
        for rows in (before or (), after)
    )

    def change(at: tuple[object, ...]) -> str:
        if at not in new:
            return "removed"
        if at not in old:
            return "present" if before is None else "added"
        return _SAME if old[at] == new[at] else "changed"

    rows: list[Row] = [{**row, "change": change(at)} for at, row in (old | new).items()]
    return rows, [index for index, row in enumerate(rows) if row["change"] != _SAME]
