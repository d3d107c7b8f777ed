"""`plait validate` and `schema`, which need no store, and the questions of `plait apply` on a terminal."""

import json
from collections.abc import Callable, Sequence
from typing import Any, NotRequired, TypedDict

import click

from plait.api.protocol import Output
from plait.cli.commands import OperationCommand, local_command
from plait.cli.interrupts import Interrupted
from plait.cli.output import remark
from plait.cli.session import Session
from plait.intent import Intent
from plait.manifest import applying
from plait.manifest.applying import Applier, Unapproved
from plait.manifest.kinds.objects import ObjectKey
from plait.manifest.plan.changes import Expectation, Report, is_destructive, key_of
from plait.manifest.text.writing import schema as json_schema
from plait.operations.project import manifests
from plait.operations.project.manifests import Texts


class Validation(TypedDict):
    """The number of objects in valid files, and the statements that are probably mistakes."""

    objects: int
    warnings: list[str]
    expectations: NotRequired[list[Expectation]]


class _Apply(OperationCommand):
    """`plait apply`, which asks before it makes destructive changes."""

    def perform(self, session: Session, values: dict[str, Any]) -> int:
        if values["dry_run"]:
            return super().perform(session, values)
        with session.progress():
            files = (*values["files"], *values["more_files"])
            read = manifests.Manifests(
                session, files, prune=values["prune"], lists=values["prune_lists"], strict=values["strict"]
            )
        asks = session.can_ask and not values["yes"]
        wait_s = values["timeout_s"] if values["wait"] else None
        report = _applied(session, read.applier, force=values["force"], asks=asks, wait_s=wait_s)
        session.send(read.applied(report))
        return 0

    def forward(self, ctx: click.Context, call: Callable[..., int]) -> int:
        """Ask for approval here, because the server has no terminal. A dry run there lists the changes."""
        session, given = ctx.obj, ctx.params
        if session.can_ask and not given["yes"] and not given["dry_run"]:
            flags = [
                f"--{each}"
                for each in ("prune", "prune-lists", "force", "strict")
                if given[each.replace("-", "_")]
            ]
            files = (f"--file={each}" for each in session.files.named)
            printed: list[Output] = []
            call(["apply", "--dry-run", "--output=json", *flags, *files], printed.append)
            _ask(json.loads(b"".join(each.data for each in printed if not each.is_error)))
        try:
            return call()
        except KeyboardInterrupt:
            raise Interrupted(
                "interrupted: the server may have made some commits: repeat the command"
            ) from None


apply = _Apply(manifests.apply)


@local_command("plait validate -f net.yaml", "plait validate -f networks/")
@manifests.files_option
@manifests.strict_option
def validate(session: Session, *, files: Sequence[Texts], more_files: Sequence[Texts], strict: bool) -> None:
    """Check files for 'plait apply' as a whole project, with their expectations, without a store."""
    with session.progress():
        read = manifests.Manifests(session, (*files, *more_files), strict=strict)
    report = session.wait(applying.validate(read.statements, session.project))
    read.check(report)
    result = Validation(objects=len(report["changes"]), warnings=[*read.warnings, *report["warnings"]])
    if "expectations" in report:
        result["expectations"] = report["expectations"]
    lines = [*manifests.warnings(report), *manifests.expectations(report)]
    if any(each["failure"] for each in report.get("expectations", ())):
        session.printer.answer(result, lines)
        raise click.ClickException("the files do not meet their expectations: correct one or the other")
    session.printer.answer(result, [*lines, f"the files are valid: {result['objects']} objects"])


@local_command("plait schema > plait.schema.json")
def schema(session: Session) -> None:
    """Print the JSON Schema with which editors complete and check files for 'plait apply'."""
    session.printer.data(json_schema())


def _applied(
    session: Session,
    application: Callable[[Intent], Applier],
    *,
    force: bool,
    asks: bool,
    wait_s: float | None,
) -> Report:
    """Apply the files. If it `asks`, every destructive change that is made was approved."""
    approved: set[ObjectKey] | None = set() if asks else None
    progress = manifests.CommitProgress(session)
    try:
        with progress:
            while True:
                try:
                    return session.run(
                        lambda intent: application(intent).apply(
                            force=force, approved=approved, count=progress.count, wait_s=wait_s
                        )
                    )
                except Unapproved as unapproved:
                    assert approved is not None
                    approved.update(_ask(unapproved.report))
    except (KeyboardInterrupt, click.Abort):
        raise Interrupted(f"interrupted: {progress.text or 'nothing was changed'}") from None


def _ask(report: Report) -> list[ObjectKey]:
    """Return the objects with destructive changes, once the user has approved them. Raises ClickException."""
    destructive = [each for each in report["changes"] if is_destructive(each)]
    if not destructive:
        return []
    others = [each for each in report["changes"] if not is_destructive(each)]
    # The destructive changes come last, where a long plan does not scroll them away.
    for line in (line for each in (*others, *destructive) for line in manifests.planned(each)):
        remark(line)
    question = (
        f"{len(destructive)} of {len(report['changes'])} changes delete objects or addresses. Apply them?"
    )
    if not click.confirm(question, err=True):
        raise click.ClickException("the changes were not approved, and not made")
    return [key_of(each) for each in destructive]
