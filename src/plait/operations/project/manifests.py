"""`plait apply`, `diff` and `export`: a project as files."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Self

import click

from plait.intent import Intent
from plait.manifest.applying import Application
from plait.manifest.kinds.entities import Entities
from plait.manifest.plan.changes import Report
from plait.manifest.plan.desired import Prune
from plait.manifest.project import Project
from plait.manifest.text import reading, writing
from plait.operations.operation import Context, Decorated, operation
from plait.operations.project import plans
from plait.operations.project.manifest_files import Manifests, Texts, texts, unread
from plait.operations.results import Block, Result
from plait.operations.yaml_text import to_yaml
from plait.store.api import StoreUnavailable
from plait.store.memory import MemoryStore

DIFFERS = 3


def files_option(command: Decorated) -> Decorated:
    """`-f FILE`, and the files that a shell's pattern adds after it."""
    option = click.option(
        "-f",
        "--file",
        "files",
        type=Manifests(),
        multiple=True,
        required=True,
        help="File in YAML or JSON, a folder of such files, or - for standard input; more may follow.",
    )
    return option(click.argument("more_files", metavar="[FILE]...", nargs=-1, type=Manifests())(command))


prune_option = click.option(
    "--prune",
    is_flag=True,
    help="Delete the project's objects that the files leave out, and reset the fields that they leave out.",
)
prune_lists_option = click.option(
    "--prune-lists",
    is_flag=True,
    help="Delete only the items that an object's list in the files leaves out: rules, routes, backends, ...",
)


@operation("apply", "plait apply -f net.yaml", "plait apply -f networks/ --prune --dry-run")
@files_option
@prune_option
@prune_lists_option
@click.option("--dry-run", is_flag=True, help="Check everything and print the changes, but make none.")
@click.option(
    "--force",
    is_flag=True,
    help="Apply even if ports on hosts lose addresses, or other connections are opened or cut for a moment.",
)
@click.option("-y", "--yes", is_flag=True, help="Delete objects and remove addresses without asking.")
async def apply(
    context: Context,
    *,
    files: Sequence[Texts],
    more_files: Sequence[Texts],
    prune: bool,
    prune_lists: bool,
    dry_run: bool,
    force: bool,
    yes: bool,
) -> Result[Report]:
    """Make the project match YAML or JSON files.

    On a terminal, the command asks before it deletes objects or removes addresses. If the files are refused,
    nothing changes. After an interruption, repeat the command.
    """
    application = application_of(context, (*files, *more_files), prune=prune, lists=prune_lists)
    if not dry_run:
        with Progress(context) as progress:
            return applied(await application(context.intent).apply(force=force, count=progress.count))
    plan = await application(_planning(context)).plan()
    if not force:
        plan.refuse_disturbance()
    return applied(plan.report, " (dry run)")


@operation("diff", "plait diff -f net.yaml", "plait diff -f networks/ --prune")
@files_option
@prune_option
@prune_lists_option
async def diff(
    context: Context, *, files: Sequence[Texts], more_files: Sequence[Texts], prune: bool, prune_lists: bool
) -> Result[Report]:
    """Show what 'plait apply' would change, field by field, and what it would keep.

    The exit code is 3 if it would change anything.
    """
    application = application_of(context, (*files, *more_files), prune=prune, lists=prune_lists)
    report = (await application(_planning(context)).plan()).report
    lines = [line for each in report["changes"] for line in plans.difference(each)]
    return _result(report, (*lines, *plans.remarks(report)))._replace(code=DIFFERS if lines else 0)


@operation("export", "plait export > net.yaml", "plait export -p blue -o json", only_reads_store=True)
async def export(context: Context) -> Result[dict[str, Any]]:
    """Print the project as a file for 'plait apply', without the ports of running containers."""
    project = Project(await Entities.read(context.store, context.project))
    if not project.objects:
        await context.refuse_unknown_project()
    document = writing.document(project.exported())
    return Result(document, to_yaml(document).split("\n") if context.is_for_people else ())


def statements_of(
    context: Context, files: Sequence[Texts], *, prune: bool
) -> list[reading.Statement | reading.Blank]:
    """Return the statements of files. Raises UsageError, Invalid."""
    if folders := unread(files):
        others = f" and {len(folders) - 1} more" if folders[1:] else ""
        problem = f"subfolder {folders[0]!r}{others} may have files of the project, and is not read"
        if prune:
            raise click.UsageError(
                f"{problem}, so --prune would delete their objects: add '-f {folders[0]}', or name only files"
            )
        context.remark(f"warning: {problem}: add '-f {folders[0]}' if it does")
    context.activity = "reading the files"
    return reading.read(texts(files), context.project)


def application_of(
    context: Context, files: Sequence[Texts], *, prune: bool, lists: bool
) -> Callable[[Intent], Application]:
    """Read files, and return a function that binds them to a project. Raises UsageError, Invalid."""
    extent = Prune.PROJECT if prune else Prune.LISTS if lists else Prune.NOTHING
    statements = statements_of(context, files, prune=prune)
    context.activity = f"planning {len(statements):,} objects"
    return partial(Application, statements=statements, prune=extent, guard=context.rehearsal)


def _planning(context: Context) -> Intent:
    """Return the project for work that only reads. The first `apply` may still have to create the store."""
    try:
        context.refuse_missing_store()
    except StoreUnavailable:
        context.remark(
            f"warning: there is no store at {context.store_url} yet: the files are compared with an empty one"
        )
        return Intent(MemoryStore(), project=context.project, vnis=context.vnis)
    return context.intent


class Progress:
    """Counts the commits of an application. If its block fails, it reports how many were made."""

    def __init__(self, context: Context) -> None:
        self.text = ""
        self._context = context
        self._has_written = False

    def count(self, made: int, planned: int) -> None:
        self._has_written = self._has_written or made > 0
        # A commit whose answer has not arrived may be made, too.
        self.text = f"at least {made} of {planned} commits were made: repeat the command to finish"
        self._context.activity = f"{made}/{planned} commits made"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, Exception) and not isinstance(error, click.Abort) and self._has_written:
            self._context.remark(self.text)


def applied(report: Report, note: str = "") -> Result[Report]:
    """Return the result of `apply`. `note` follows the verbs of its text."""
    return _result(report, plans.applied(report, note))


def _result(report: Report, lines: Iterable[Block]) -> Result[Report]:
    return Result(report, lines, "kind owner name", report["changes"])
