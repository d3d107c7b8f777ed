"""The options that all lists share: filters, `--sort`, `--watch`, `--all-projects`.

A command declares them by `list_options`, and hands its `Listing` a function that reads the rows.
"""

import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial, wraps
from itertools import groupby
from operator import attrgetter, itemgetter
from types import GenericAlias
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from plait.cli.declare import answers
from plait.cli.parameters import OneOf
from plait.cli.rendering.output import Columns
from plait.cli.rendering.table import Row
from plait.cli.session import Session

if TYPE_CHECKING:
    from plait.cli.selection import Selection
    from plait.cli.watching import Changes
    from plait.intent import Intent
    from plait.intent.paging import Batches, Entry, Walk
    from plait.store.api import Reader

Rows = Sequence[Row]
Callback = Callable[..., Any]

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


class Pages(NamedTuple):
    """How a list reads one page of its rows without reading the others."""

    walk: "Callable[[Walk], Batches]"
    """Chooses the index."""
    rows: "Callable[[Intent, Sequence[Any]], Awaitable[Rows]]"
    """Returns one row for each of some objects of the intent's project."""
    keeps: Callable[[Any], bool] = lambda thing: True
    """Whether an object passes those options of the list that have no index."""
    order: Callable[[Any], Any] = itemgetter("name")
    """The key by which the rows of one page are sorted."""


class Listing:
    """One call of a list: reads, selects, sorts and prints its rows, once or after every change."""

    def __init__(
        self, session: Session, of: ListOf, selection: "Selection | None", *, all_projects: bool, watch: bool
    ) -> None:
        self.session = session
        self._printer = session.printer
        self._of = of
        self._selection = selection
        self._watch = watch
        self._name = f"project {of.name}" if all_projects else of.name
        self.all_projects = all_projects
        self.columns = of.columns
        self.is_polled = False
        """Whether the rows change without a change of the store."""
        self.document: Callable[[Rows], Any] = list
        """Builds the JSON or YAML document from the rows."""
        self.pages: Pages | None = None

    def read(self, rows: "Callable[[Reader, str | None], Awaitable[Rows]]") -> None:
        """Print the `rows` of a project, or of all (None). Starts faster than `run`."""
        project = None if self.all_projects else self.session.project
        if self._watch:
            self._follow(lambda intent: rows(intent.store, project))
        elif self._is_paged:
            self._print(self.session.run(self._page))
        else:
            self._print(self.session.read(lambda store: self._checked(rows(store, project))))

    def run(self, rows: "Callable[[Intent], Awaitable[Rows]]") -> None:
        """Print the `rows` of an intent's project; with `--all-projects` it is called for each."""
        from plait.intent import Intent
        from plait.intent.lookup.listing import projects

        async def of_all(intent: Intent) -> Rows:
            intents = [Intent(intent.store, project=each) for each in await projects(intent.store)]
            return [row for each in intents for row in await rows(each)]

        work = self._page if self._is_paged else of_all if self.all_projects else rows
        if self._watch:
            self._follow(work)
        else:
            self._print(self.session.run(lambda intent: self._checked(work(intent))))

    def ask(self, rows: Callable[[], Awaitable[Rows]]) -> None:
        """Print `rows` that come from the agent of this host."""
        from plait.cli.watching import polled

        if self._watch:
            self.session.wait(self._changes().follow(polled(rows)))
        else:
            self._print(self.session.wait(self._checked(rows())))

    @property
    def is_plain_table(self) -> bool:
        """Whether a person reads one project's whole list, once."""
        return not (self._printer.is_data or self._watch or self.all_projects or self._selection)

    @property
    def _is_paged(self) -> bool:
        return self.session.page is not None and self.pages is not None

    async def _page(self, intent: "Intent") -> Rows:
        """Return the rows of the session's page. If filters reject rows, read on until the page is full."""
        from plait.intent.paging import Walk

        page, pages = self.session.page, self.pages
        assert page is not None
        assert pages is not None
        if not re.fullmatch(r"[\w.:/-]*", page.after, re.ASCII):
            raise click.UsageError("field 'after' is not the 'next' of a page of this list: begin without it")
        # One more row shows whether a next page exists.
        walk = Walk(intent.store, None if self.all_projects else intent.project, page.after, page.size + 1)
        found: dict[str, Row] = {}
        async for batch in pages.walk(walk):
            found |= await self._selected(intent, pages, [each for each in batch if pages.keeps(each.thing)])
            if len(found) > page.size:
                break
        positions = list(found)[: page.size]
        page.is_cut, page.next = True, positions[-1] if len(found) > page.size else None
        return sorted((found[each] for each in positions), key=pages.order)

    async def _selected(self, intent: "Intent", pages: Pages, entries: "Sequence[Entry]") -> dict[str, Row]:
        """Return the rows of those entries that pass the filters, by position."""
        from plait.intent import Intent
        from plait.store.api import MAX_COMMIT_OPS

        found: dict[str, Row] = {}
        # For more objects at once, `rows` would read whole prefixes instead of single keys.
        for first in range(0, len(entries), MAX_COMMIT_OPS):
            for project, run in groupby(entries[first : first + MAX_COMMIT_OPS], attrgetter("project")):
                some = list(run)
                of_project = Intent(intent.store, project=project or intent.project)
                rows = await pages.rows(of_project, [each.thing for each in some])
                found |= {each.position: row for each, row in zip(some, rows, strict=True)}
        return {at: row for at, row in found.items() if self._selection is None or self._selection.of([row])}

    async def _checked(self, rows: Awaitable[Rows]) -> Rows:
        """The session treats an empty list, but not an empty tuple, as a typo in the project's name."""
        is_of_project = "project" in self._of.row.__annotations__ and not self.all_projects
        return list(await rows) if is_of_project else tuple(await rows)

    def _follow(self, rows: "Callable[[Intent], Awaitable[Rows]]") -> None:
        from plait.cli.watching import polled
        from plait.intent.lookup.rereading import reread

        async def work(intent: "Intent") -> None:
            self.session.refuse_missing_store()
            read = partial(rows, intent)
            await self._changes().follow(polled(read) if self.is_polled else reread(intent.store, read))

        self.session.run(work)

    def _changes(self) -> "Changes":
        from plait.cli.watching import Changes

        return Changes(
            self._printer,
            self._columns(),
            self._shown,
            document=self.document,
            key=self._of.key,
            name=self._name,
        )

    def _print(self, rows: Rows) -> None:
        if self._printer.form in ("json", "yaml"):
            self._printer.data(self.document(self._shown(rows)))
            return
        self._printer.listing(self._shown(rows), self._columns(), of=self._name)

    def _columns(self) -> Columns:
        first = ("project",) if self.all_projects else ()
        return self.columns._replace(always=(*first, *self.columns.always))

    def _shown(self, rows: Rows) -> Rows:
        if self.all_projects:
            rows = sorted(rows, key=lambda row: row["project"])
        if self._selection is not None:
            rows = self._selection.of(rows)
        return rows if self._printer.is_data else [self._of.in_short(row) for row in rows]


def list_options(of: ListOf) -> Callable[[Callback], Callback]:
    """Add the options of a list to a command, and pass it a `Listing` as its first argument."""

    def decorate(command: Callback) -> Callback:
        @wraps(command)
        def call(*, all_projects: bool = False, watch: bool = False, **options: Any) -> Any:
            asked = {name: options.pop(name, ()) for name in (*of.filters, "filter", "sort")}
            selection = None
            if any(asked.values()):
                from plait.cli.selection import Selection

                selection = Selection(tuple(of.row.__annotations__), of.filters, asked)
            session = click.get_current_context().obj
            return command(Listing(session, of, selection, all_projects=all_projects, watch=watch), **options)

        decorated: Callback = answers(GenericAlias(list, of.row))(call)
        for option in reversed(list(_options(of))):
            decorated = option(decorated)
        return decorated

    return decorate


def _options(of: ListOf) -> Iterator[Callable[[Callback], Callback]]:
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
