"""`plait apply`, `diff`, `validate`, `export` and `schema`: a project as files."""

import json
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, TypedDict

import click

from plait.cli.declare import answers, examples, on_server
from plait.cli.project.manifest_files import Manifests, Texts, texts, unread
from plait.cli.remote.protocol import Output
from plait.cli.rendering import plans
from plait.cli.rendering.output import Headline, remark
from plait.cli.rendering.yaml_text import to_yaml
from plait.cli.session import DEFAULT_PROJECT, Command, Session, shared_options
from plait.intent import Intent
from plait.intent.lookup.listing import refuse_unknown_project
from plait.manifest import validating
from plait.manifest.applying import Application, Unapproved
from plait.manifest.kinds.entities import Entities
from plait.manifest.kinds.objects import Key
from plait.manifest.plan.changes import Report, is_destructive, key_of
from plait.manifest.plan.desired import Prune
from plait.manifest.project import Project
from plait.manifest.text import reading, writing
from plait.manifest.text.schema import schema as json_schema
from plait.store.api import Reader, StoreUnavailable
from plait.store.memory import MemoryStore

DIFFERS = 3


class Validation(TypedDict):
    """The number of objects in valid files, and the statements that are probably mistakes."""

    objects: int
    warnings: list[str]


class Interrupted(click.ClickException):
    exit_code = 130


def files_option(command: Command) -> Command:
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


def _apply_on_server(ctx: click.Context, call: Callable[..., int]) -> int:
    """Ask for approval here, because the server has no terminal. A dry run there lists the changes."""
    session, given = ctx.obj, ctx.params
    if session.can_ask and not given["yes"] and not given["dry_run"]:
        flags = [f"--{each}" for each in ("prune", "prune-lists", "force") if given[each.replace("-", "_")]]
        files = (f"--file={each}" for each in session.files.named)
        printed: list[Output] = []
        call(["apply", "--dry-run", "--output=json", *flags, *files], printed.append)
        _ask(json.loads(b"".join(each.data for each in printed if not each.is_error)))
    try:
        return call()
    except KeyboardInterrupt:
        raise Interrupted("interrupted: the server may have made some commits: repeat the command") from None


@click.command(epilog=examples("plait apply -f net.yaml", "plait apply -f networks/ --prune --dry-run"))
@shared_options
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
@answers(Report)
@on_server(_apply_on_server)
@click.pass_obj
def apply(
    session: Session,
    *,
    files: Sequence[Texts],
    more_files: Sequence[Texts],
    prune: bool,
    prune_lists: bool,
    dry_run: bool,
    force: bool,
    yes: bool,
) -> None:
    """Make the project match YAML or JSON files.

    On a terminal, the command asks before it deletes objects or removes addresses. If the files are refused,
    nothing changes. After an interruption, repeat the command.
    """

    async def rehearse(intent: Intent) -> Report:
        plan = await application(intent).plan()
        if not force:
            plan.refuse_disturbance()
        return plan.report

    application = _application(session, (*files, *more_files), prune=prune, lists=prune_lists)
    if dry_run:
        report = _planned(session, rehearse)
    else:
        report = _applied(session, application, force=force, asks=session.can_ask and not yes)
    _print(session, report, list(plans.applied(report, " (dry run)" if dry_run else "")))


@click.command(epilog=examples("plait diff -f net.yaml", "plait diff -f networks/ --prune"))
@shared_options
@files_option
@prune_option
@prune_lists_option
@answers(Report)
@click.pass_obj
def diff(
    session: Session, *, files: Sequence[Texts], more_files: Sequence[Texts], prune: bool, prune_lists: bool
) -> int:
    """Show what 'plait apply' would change, field by field, and what it would keep.

    The exit code is 3 if it would change anything.
    """

    async def work(intent: Intent) -> Report:
        return (await application(intent).plan()).report

    application = _application(session, (*files, *more_files), prune=prune, lists=prune_lists)
    report = _planned(session, work)
    lines = [line for each in report["changes"] for line in plans.difference(each)]
    _print(session, report, (*lines, *plans.remarks(report)))
    return DIFFERS if lines else 0


@click.command(epilog=examples("plait validate -f net.yaml", "plait validate -f networks/"))
@shared_options
@files_option
@answers(Validation)
@click.pass_obj
def validate(session: Session, *, files: Sequence[Texts], more_files: Sequence[Texts]) -> None:
    """Check files for 'plait apply' as a whole project, without a store."""
    statements = _statements(session, (*files, *more_files), prune=False)
    report = session.wait(validating.validate(statements, session.project))
    result = Validation(objects=len(report["changes"]), warnings=report["warnings"])
    session.printer.answer(
        result, [*plans.warnings(report), f"the files are valid: {result['objects']} objects"]
    )


@click.command(epilog=examples("plait export > net.yaml", "plait export -p blue -o json"))
@shared_options
@answers(dict[str, Any])
@click.pass_obj
def export(session: Session) -> None:
    """Print the project as a file for 'plait apply', without the ports of running containers."""

    async def work(store: Reader) -> dict[str, Any]:
        project = Project(await Entities.read(store, session.project))
        if not project.objects and session.project != DEFAULT_PROJECT and session.doubts_project:
            await refuse_unknown_project(store, session.project)
        return writing.document(project.exported())

    document = session.read(work)
    session.printer.answer(document, () if session.is_json else to_yaml(document).split("\n"))


@click.command(epilog=examples("plait schema > plait.schema.json"))
@shared_options
@answers(dict[str, Any])
@click.pass_obj
def schema(session: Session) -> None:
    """Print the JSON Schema with which editors complete and check files for 'plait apply'."""
    session.printer.data(json_schema())


def _statements(
    session: Session, files: Sequence[Texts], *, prune: bool
) -> list[reading.Statement | reading.Blank]:
    if folders := unread(files):
        others = f" and {len(folders) - 1} more" if folders[1:] else ""
        problem = f"subfolder {folders[0]!r}{others} may have files of the project, and is not read"
        if prune:
            raise click.UsageError(
                f"{problem}, so --prune would delete their objects: add '-f {folders[0]}', or name only files"
            )
        remark(f"warning: {problem}: add '-f {folders[0]}' if it does")
    session.activity = "reading the files"
    with session.progress():
        return reading.read(texts(files), session.project)


def _application(
    session: Session, files: Sequence[Texts], *, prune: bool, lists: bool
) -> Callable[[Intent], Application]:
    extent = Prune.PROJECT if prune else Prune.LISTS if lists else Prune.NOTHING
    statements = _statements(session, files, prune=prune)
    session.activity = f"planning {len(statements):,} objects"
    return partial(Application, statements=statements, prune=extent, guard=session.rehearsal)


def _planned(session: Session, work: Callable[[Intent], Coroutine[Any, Any, Report]]) -> Report:
    """Return the report of `work`, which only reads. The first `apply` may still have to create the store."""
    try:
        session.refuse_missing_store()
    except StoreUnavailable:
        remark(
            f"warning: there is no store at {session.store_url} yet: the files are compared with an empty one"
        )
        return session.wait(work(Intent(MemoryStore(), project=session.project, vnis=session.vnis)))
    return session.run(work)


def _applied(
    session: Session, application: Callable[[Intent], Application], *, force: bool, asks: bool
) -> Report:
    """Apply the files. If it `asks`, every destructive change that is made was approved."""
    approved: set[Key] | None = set() if asks else None
    with _counting(session) as count:
        while True:
            try:
                return session.run(
                    lambda intent: application(intent).apply(force=force, approved=approved, count=count)
                )
            except Unapproved as unapproved:
                assert approved is not None
                approved.update(_ask(unapproved.report))


def _ask(report: Report) -> list[Key]:
    """Return the objects with destructive changes, once the user has approved them. Raises ClickException."""
    destructive = [each for each in report["changes"] if is_destructive(each)]
    if not destructive:
        return []
    others = [each for each in report["changes"] if not is_destructive(each)]
    # The destructive changes come last, where a long plan does not scroll them away.
    for line in (line for each in (*others, *destructive) for line in plans.planned(each)):
        remark(line)
    question = (
        f"{len(destructive)} of {len(report['changes'])} changes delete objects or addresses. Apply them?"
    )
    if not click.confirm(question, err=True):
        raise click.ClickException("the changes were not approved, and not made")
    return [key_of(each) for each in destructive]


@contextmanager
def _counting(session: Session) -> Iterator[Callable[[int, int], None]]:
    """Yield the counter of commits. If the block fails, report how many were made."""
    progress, has_written = "", False

    def count(made: int, planned: int) -> None:
        nonlocal progress, has_written
        has_written = has_written or made > 0
        # A commit whose answer has not arrived may be made, too.
        progress = f"at least {made} of {planned} commits were made: repeat the command to finish"
        session.activity = f"{made}/{planned} commits made"

    try:
        yield count
    except (KeyboardInterrupt, click.Abort):
        raise Interrupted(f"interrupted: {progress or 'nothing was changed'}") from None
    except Exception:
        if has_written:
            remark(progress)
        raise


def _print(session: Session, report: Report, lines: Sequence[str | Headline]) -> None:
    printer = session.printer
    printer.answer(report["changes"] if printer.form == "name" else report, lines, of="kind owner name")
