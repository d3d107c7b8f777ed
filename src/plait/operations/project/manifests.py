"""`plait apply`, `diff` and `export`: the files and folders that they read, and their reports for people."""

import json
import os
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Self

import click

from plait.features.suggest.parameters import RecordingFile
from plait.intent import Intent
from plait.intent.errors import NotConfirmed, counted, some
from plait.manifest.applying import Applier
from plait.manifest.kinds.objects import Entities
from plait.manifest.kinds.project import StoredProject
from plait.manifest.plan.changes import Change, Kept, Report, key_of
from plait.manifest.plan.desired import LEFT_OUT, UNLISTED, Prune
from plait.manifest.text import reading, writing
from plait.manifest.text.ambiguities import ambiguities
from plait.manifest.text.nodes import Position
from plait.manifest.text.yaml_text import to_yaml
from plait.model.checks import Invalid
from plait.model.security.policy import Group
from plait.operations.operation import BadParameter, Context, Decorated, UsageError, operation, wait_options
from plait.operations.parameters import File, FileContent
from plait.operations.results import Block, Headline, Result
from plait.runtime.input_file import document_text
from plait.store.api import StoreUnavailable
from plait.store.memory import MemoryStore

if TYPE_CHECKING:
    from plait.features.suggest.recording import Recording

DIFFERS, CUTS = 3, 4

SUFFIXES = (".yaml", ".yml", ".json")


class Text(NamedTuple):
    """A file's name as it was given, its text, and its path on the caller's machine if it has one."""

    name: str
    text: str
    path: str = ""


Texts = Sequence[Text]

NAMED_OF_A_KIND = 10
"""Objects that are named although the files lack them altogether. Other files may have thousands."""
_ONLY_COUNTED = ("port", "backend", "rule", "prefix")
"""Kinds of kept objects that are many, and no surprise if others use them."""
_COLOURS = {"create": "green", "update": "yellow", "replace": "red", "delete": "red"}


class ManifestFiles(FileContent):
    """A file, the files of a folder, or `-` for standard input; its value is `Texts`.

    Subfolders are not read. Those with manifests are named as empty files that end in `/`, so that the API's
    server knows of them, too.
    """

    most_bytes = 16 << 20
    takes_json = True

    def load(self, value: str) -> Sequence[File]:
        try:
            if value in ("-", "") or not Path(value).is_dir():
                return super().load(value)
            paths = sorted(filter(_is_manifest, Path(value).iterdir()))
            skipped = [File(f"{each}/", b"") for each in _subfolders(value)]
        except OSError as error:
            self.fail(f"{value!r}: {error.strerror}")
        if not paths:
            raise BadParameter(
                f"folder {value!r} has no file that ends in {', '.join(SUFFIXES)}", "name another"
            )
        return [*(file for path in paths for file in FileContent.load(self, str(path))), *skipped]

    def parse(self, files: Sequence[File]) -> Texts:
        return [Text(file.name, self._text(file)) for file in files]

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        read = super().convert(value, param, ctx)
        if not isinstance(value, str) or value == "-" or ctx is None or ctx.resilient_parsing:
            return read
        return [file._replace(path=_path_of(file.name, ctx.obj.files.folder)) for file in read]

    def _text(self, file: File) -> str:
        if len(file.content) > self.most_bytes:
            raise BadParameter(f"{file.name!r} has more than {self.most_bytes >> 20} MiB", "split it")
        try:
            return document_text(file.content)
        except UnicodeDecodeError as error:
            place = Position(file.name, file.content.count(b"\n", 0, error.start) + 1)
            raise place.error(f"the text is not {error.encoding.upper()}", "save the file as UTF-8") from None


def _path_of(name: str, folder: str | None) -> str:
    """Return a file's absolute path in printable form; "" if that is unknown, or that of a shell's pipe."""
    path = os.path.normpath(os.path.join(folder or "", name))
    is_lasting = path.startswith("/") and not path.startswith(("/dev/fd/", "/dev/stdin", "/proc/"))
    return "" if not is_lasting else path if path.isprintable() else ascii(path)[1:-1]


def files_option(command: Decorated) -> Decorated:
    """`-f FILE`, and the files that a shell's pattern adds after it."""
    option = click.option(
        "-f",
        "--file",
        "files",
        type=ManifestFiles(),
        multiple=True,
        required=True,
        help="File in YAML or JSON, a folder of such files, or - for standard input; more may follow.",
    )
    return option(click.argument("more_files", metavar="[FILE]...", nargs=-1, type=ManifestFiles())(command))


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
strict_option = click.option("--strict", is_flag=True, help="Refuse the files if there is any warning.")


@operation("apply", "plait apply -f net.yaml", "plait apply -f networks/ --prune --dry-run")
@files_option
@prune_option
@prune_lists_option
@strict_option
@click.option("--dry-run", is_flag=True, help="Check everything and print the changes, but make none.")
@click.option(
    "--force",
    is_flag=True,
    help="Apply even if ports on hosts lose addresses, or other connections are opened or cut for a moment.",
)
@click.option("-y", "--yes", is_flag=True, help="Delete objects and remove addresses without asking.")
@partial(wait_options, until="the project's security groups are in force on all hosts of their members")
async def apply(
    context: Context,
    *,
    files: Sequence[Texts],
    more_files: Sequence[Texts],
    prune: bool,
    prune_lists: bool,
    strict: bool,
    dry_run: bool,
    force: bool,
    yes: bool,
    wait: bool,
    timeout_s: float,
) -> Result[Report]:
    """Make the project match YAML or JSON files.

    A rule that a file has written is deleted when that file no longer has it. On a terminal, the command asks
    before it deletes objects or removes addresses. If the files are refused, or one of their expectations
    fails, nothing changes. After an interruption, repeat the command.
    """
    manifests = Manifests(context, (*files, *more_files), prune=prune, lists=prune_lists, strict=strict)
    if not dry_run:
        with CommitProgress(context) as progress:
            applier, wait_s = manifests.applier(context.intent), timeout_s if wait else None
            return manifests.applied(await applier.apply(force=force, count=progress.count, wait_s=wait_s))
    plan = await manifests.applier(_planning(context)).plan()
    plan.refuse_unexpected()
    if not force:
        plan.refuse_disturbance()
    return manifests.applied(plan.report, " (dry run)")


@operation(
    "diff",
    "plait diff -f net.yaml",
    "plait diff -f networks/ --prune",
    "plait diff -f rules.yaml --traffic shop.traffic",
)
@files_option
@prune_option
@prune_lists_option
@click.option(
    "--traffic",
    type=RecordingFile(),
    multiple=True,
    help="Name the connections in this recording of 'plait suggest' that would be cut (repeatable).",
)
async def diff(
    context: Context,
    *,
    files: Sequence[Texts],
    more_files: Sequence[Texts],
    prune: bool,
    prune_lists: bool,
    traffic: Sequence["Recording"],
) -> Result[Report]:
    """Show what 'plait apply' would change, field by field, and what it would keep.

    The exit code is 3 if it would change anything, and 4 if an expectation of the files fails or a recorded
    connection would be cut.
    """
    manifests = Manifests(context, (*files, *more_files), prune=prune, lists=prune_lists)
    plan = await manifests.applier(_planning(context)).plan()
    report = plan.report
    lines: list[Block] = [line for each in report["changes"] for line in difference(each)]
    lines += remarks(report)
    if traffic:
        from plait.features.suggest.replay import replay

        report["cut"], text = replay(traffic, plan.before, plan.after())
        lines += text
    fails = report.get("cut") or any(each["failure"] for each in report.get("expectations", ()))
    code = CUTS if fails else DIFFERS if report["changes"] else 0
    return manifests.result(report, lines)._replace(code=code)


@operation("export", "plait export > net.yaml", "plait export -p blue -o json", only_reads_store=True)
async def export(context: Context) -> Result[dict[str, Any]]:
    """Print the project as a file for 'plait apply', without the ports of running containers."""
    project = StoredProject(await Entities.read(context.store, context.project))
    if not project.objects:
        await context.refuse_unknown_project()
    groups = list(project.entities.own(Group))
    named = {name for group in groups if not group.selector for name in group.added}
    named.update(group.selector for group in groups if group.disables or group.qos)
    if named:
        context.warn(
            f"the file lacks the restrictions of {some('container', sorted(named))}: "
            f"'plait restrictions --project {context.project}' lists them"
        )
    document = writing.document(project.exported())
    return Result(document, to_yaml(document).split("\n") if context.is_for_people else ())


class Manifests:
    """The files of one command. The `warnings` about their text go to the caller before any change."""

    def __init__(
        self,
        context: Context,
        files: Sequence[Texts],
        *,
        prune: bool = False,
        lists: bool = False,
        strict: bool = False,
    ) -> None:
        """Read the files. Raises Invalid."""
        self._context = context
        self._prune = Prune.PROJECT if prune else Prune.LISTS if lists else Prune.NOTHING
        self._is_strict = strict
        self._unread = unread(files)
        context.activity = "reading the files"
        read = texts(files)
        paths = {file.name: file.path for file in read}
        self.statements = reading.read((file[:2] for file in read), context.project, paths)
        self.warnings = ambiguities(self.statements)
        if self._unread:
            self.warnings.append(f"{self._unread_text()}: add '-f {self._unread[0]}' if it does")
        context.activity = f"planning {len(self.statements):,} objects"

    def applier(self, intent: Intent) -> Applier:
        """Bind the files to a project."""
        return Applier(intent, self.statements, self._prune, self._context.rehearsal, self.check)

    def check(self, report: Report) -> None:
        """Refuse a plan, or else warn the caller. Raises UsageError, Invalid."""
        deletes = any(each["action"] == "delete" for each in report["changes"])
        if self._unread and self._prune is Prune.PROJECT and deletes:
            raise UsageError(
                f"{self._unread_text()}, so --prune would delete their objects",
                f"add '-f {self._unread[0]}', or name only files",
            )
        if self._is_strict and (found := [*self.warnings, *report["warnings"]]):
            raise Invalid(f"{found[0]} (--strict refuses {counted(len(found), 'warning')})")
        for each in self.warnings:
            self._context.warn(each)

    def applied(self, report: Report, note: str = "") -> Result[Report]:
        """Return the result of `apply`. `note` follows the verbs of its text."""
        return self.result(report, applied_lines(report, note))

    def result(self, report: Report, lines: Iterable[Block]) -> Result[Report]:
        whole: Report = {**report, "warnings": [*self.warnings, *report["warnings"]]}
        return Result(whole, lines, "kind owner name", report["changes"])

    def _unread_text(self) -> str:
        first, *others = self._unread
        more = f" and {len(others)} more" if others else ""
        return f"subfolder {first!r}{more} may have files of the project, and is not read"


def _planning(context: Context) -> Intent:
    """Return the project for work that only reads. The first `apply` may still have to create the store."""
    try:
        context.refuse_missing_store()
    except StoreUnavailable:
        context.warn(
            f"there is no store at {context.store_url} yet: the files are compared with an empty one"
        )
        return Intent(MemoryStore(), project=context.project, vnis=context.vnis)
    return context.intent


class CommitProgress:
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
        if (
            isinstance(error, Exception)
            and not isinstance(error, click.Abort | NotConfirmed)
            and self._has_written
        ):
            self._context.remark(self.text)


def _is_manifest(path: Path) -> bool:
    """Whether a file in a folder is a manifest, and not a hidden file, a Compose file or the schema."""
    name = path.name.lower()
    is_other = name.startswith((".", "compose.", "docker-compose.")) or name.endswith("schema.json")
    return name.endswith(SUFFIXES) and not is_other and not path.is_dir()


def _may_have_objects(path: Path) -> bool:
    """Whether a file has one of Plait's sections, or can't be read to find that out."""
    try:
        is_candidate = (
            _is_manifest(path) and path.is_file() and path.stat().st_size <= ManifestFiles.most_bytes
        )
        return is_candidate and reading.has_section(document_text(path.read_bytes(), "replace"))
    except OSError:
        return True


def _subfolders(folder: str) -> Iterator[str]:
    """Yield the folders below one that have manifests, except hidden ones. No link is followed further."""
    for parent, folders, _ in os.walk(folder):
        folders[:] = sorted(each for each in folders if not each.startswith("."))
        for each in (Path(parent, name) for name in folders):
            if not os.access(each, os.R_OK | os.X_OK) or any(map(_may_have_objects, each.iterdir())):
                yield str(each)


def texts(files: Sequence[Texts]) -> Texts:
    """Return each file that was read, once."""
    return list(dict.fromkeys(each for some in files for each in some if not each.name.endswith("/")))


def unread(files: Sequence[Texts]) -> list[str]:
    """Return the subfolders with manifests of which no file was read."""
    read = {Path(file.name).parent for file in texts(files)}
    skipped = {Path(file.name) for some in files for file in some if file.name.endswith("/")}
    return sorted(map(str, skipped - read))


def applied_lines(report: Report, note: str = "") -> Iterator[str]:
    """Yield each change with its effects, the remarks, and the counts. `note` follows the verbs."""
    for each in report["changes"]:
        yield f"{key_of(each)} {_verb(each)}d{note}"
        yield from _effects(each)
    yield from remarks(report)
    counts = Counter(f"{_verb(each)}d" for each in report["changes"]) + Counter(kept=len(report["kept"]))
    yield (
        ", ".join(f"{count} {what}" for what, count in (*counts.items(), ("unchanged", report["unchanged"])))
        + note
    )


def difference(change: Change) -> Iterator[str | Headline]:
    """Yield a change with its fields and its effects."""
    yield Headline(_verb(change), _COLOURS[_verb(change)], str(key_of(change)))
    sides = [side for side in (change["before"], change["after"]) if side]
    for name in change["before"] | change["after"]:
        yield f"    {name}: {' -> '.join(_json(side[name]) for side in sides)}"
    yield from _effects(change)


def planned(change: Change) -> Iterator[str]:
    """Yield a change that is still to be approved, with its effects."""
    yield f"{_verb(change)}: {key_of(change)}"
    yield from _effects(change)


def remarks(report: Report) -> Iterator[str]:
    """Yield all that is kept, the warnings, the disturbances, the late hosts, and the expectations."""
    lacking: Counter[str] = Counter()
    for each in report["kept"]:
        is_lacking = each["reason"] == LEFT_OUT and not each["owner"]
        lacking[each["kind"]] += is_lacking
        is_drift = each["reason"] in (LEFT_OUT, UNLISTED) or "field" in each
        is_notable = bool(report["changes"]) and each["kind"] not in _ONLY_COUNTED
        if (is_drift or is_notable) and not (is_lacking and lacking[each["kind"]] > NAMED_OF_A_KIND):
            yield from _kept(each)
    for kind, count in lacking.items():
        if count > NAMED_OF_A_KIND:
            more = count - NAMED_OF_A_KIND
            yield f"{more} more of kind {kind} kept: the files do not have them; -o json names all"
    yield from warnings(report)
    yield from (f"needs --force: {each}" for each in report["readdressed"] if not report["commits"])
    if report["disturbance"] is not None:
        yield f"between two commits {report['disturbance']}"
    for host in report["unconfirmed"]:
        yield (
            f"host {host} did not confirm new security groups in time, so packets may be lost: see "
            "'plait status'"
        )
    yield from expectations(report)


def expectations(report: Report) -> Iterator[str]:
    """Yield the expectations that fail, and the number of those that hold."""
    expected = report.get("expectations", ())
    failed = [each for each in expected if each["failure"]]
    yield from (f"{each['place']}: expected that {each['text']}, but {each['failure']}" for each in failed)
    if expected:
        yield f"{len(expected) - len(failed)} of {counted(len(expected), 'expectation')} met"


def warnings(report: Report) -> Iterator[str]:
    return (f"warning: {each}" for each in report["warnings"])


def _verb(change: Change) -> str:
    return "replace" if change.get("is_replaced") else change["action"]


def _effects(change: Change) -> Iterator[str]:
    opens, closes = change.get("opens", ()), change.get("closes", ())
    yield from (f"    opens: {each}" for each in opens)
    yield from (f"    closes: {each}" for each in closes)
    if "matches" in change and not opens and not closes:
        yield f"    still {change['matches']}"
    if "lost_addresses" in change:
        yield f"    loses: {', '.join(change['lost_addresses'])}"


def _kept(kept: Kept) -> Iterator[str]:
    value = f" {_json(kept['value'])}" if "value" in kept else ""
    field = f": {kept['field']}{value}" if "field" in kept else ""
    yield f"{key_of(kept)}{field} kept: {kept['reason']}"
    if "matches" in kept:
        yield f"    still {kept['matches']}"
    if "source" in kept:
        yield f"    written by {kept['source']}"


def _json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)
