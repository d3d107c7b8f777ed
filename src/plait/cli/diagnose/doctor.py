"""`plait doctor`."""

from collections.abc import Iterator
from pathlib import Path

import click

from plait.agent.options.config import load
from plait.agent.options.option import ConfigError
from plait.cli.commands import local_command
from plait.cli.session import Session, socket_option
from plait.doctor.examination import Report, examine, refused_options, repair
from plait.intent.errors import counted
from plait.operations.results import Headline

_COLOURS = {"ok": "green", "skipped": "yellow", "warning": "yellow", "error": "red"}


@local_command("plait doctor", "plait doctor tunnels mtu --host h2", "plait doctor --fix")
@socket_option
@click.argument("checks", metavar="[CHECK...]", nargs=-1)
@click.option("--fix", is_flag=True, help="Apply the remedies that can't interrupt traffic.")
@click.option(
    "--host", "hosts", metavar="HOST", multiple=True, help="Probe only this other host; repeatable."
)
@click.option(
    "--config",
    "file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The agent's configuration file, if it is not /etc/plait/plait.toml.",
)
def doctor(
    session: Session, checks: tuple[str, ...], fix: bool, hosts: tuple[str, ...], file: Path | None
) -> int:
    """Check this host and the cluster, and name a remedy for each finding.

    Run it as root, on a host. It runs all checks, or only those that you name. It works without the agent,
    the switch or the store, and probes the tunnels to the other hosts. Exit code 0: all is well. 3: something
    was found, or a check was skipped.
    """
    session.activity = "checking"
    try:
        config = load({"store": session.store_option, "socket": session.socket_option}, file=file)
    except ConfigError as refusal:
        report = refused_options(refusal)
    else:
        report = session.wait((repair if fix else examine)(config, checks, hosts=hosts))
    if session.printer.form == "name":
        session.printer.lines(each["check"] for each in report["checks"] if each["state"] != "ok")
    else:
        session.printer.answer(report, _lines(report))
    return 0 if report["well"] else 3


def _lines(report: Report) -> Iterator[str | Headline]:
    """Yield the checks without findings first, so that the findings stay on the screen."""
    for check in (each for each in report["checks"] if each["state"] != "found"):
        detail = f" ({check['detail']})" if check["detail"] else ""
        yield Headline(check["state"], _COLOURS[check["state"]], check["check"] + detail)
    for each in report["fixed"]:
        yield Headline("fixed", "green", f"{each['check']}: {each['problem']}")
    for each in report["findings"]:
        yield ""
        yield Headline(each["severity"], _COLOURS[each["severity"]], f"{each['check']}: {each['problem']}")
        yield f"  remedy: {each['remedy']}" + (" (or: plait doctor --fix)" if each["fixable"] else "")
    severities = [each["severity"] for each in report["findings"]]
    skipped = sum(each["state"] == "skipped" for each in report["checks"])
    counts = (
        (severities.count("error"), "error"),
        (severities.count("warning"), "warning"),
        (skipped, "skipped check"),
    )
    yield ""
    yield ", ".join(counted(count, what) for count, what in counts if count) or "all is well"
