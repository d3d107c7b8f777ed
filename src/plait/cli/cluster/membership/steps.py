"""How `plait cluster` runs its steps: one command at a time, with progress and one-line errors."""

import errno
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, TypeVar

import click

from plait.cli.output import remark
from plait.cli.session import Session

if TYPE_CHECKING:
    from plait.cluster.files import Files
    from plait.cluster.steps import Step

R = TypeVar("R")


dry_run_option = click.option(
    "--dry-run", "is_dry", is_flag=True, help="Print what would be done, and change nothing."
)


@contextmanager
def running(files: "Files", command: str, *, is_dry: bool) -> Iterator[None]:
    """Record `command` as unfinished until the block succeeds, and refuse a second command meanwhile."""
    from plait.cluster import local_faults

    with refusals(), nullcontext() if is_dry else local_faults.running(files.folder, command):
        yield


def carry_out(steps: "Sequence[Step]", *, is_dry: bool = False) -> None:
    from plait.cluster.steps import carry_out as run_steps

    run(run_steps(steps, say, is_dry=is_dry))


def say(text: str) -> None:
    """Print progress on standard error."""
    for each in text.split("\n"):
        remark(each)


def run(work: Coroutine[Any, Any, R]) -> R:
    """Run `work`. Raises ClickException if this machine or a manager refuses it."""
    with refusals():
        return Session().wait(work)


@contextmanager
def refusals() -> Iterator[None]:
    """Raise ClickException for the errors of this machine, and for a manager's refusal."""
    from plait.cluster.join_protocol import NotAdmitted
    from plait.cluster.local_faults import Busy
    from plait.cluster.services import MachineError

    try:
        yield
    except Busy:
        raise click.ClickException(
            "another 'plait cluster' command runs on this host: wait until it ends"
        ) from None
    except (MachineError, NotAdmitted) as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        remedy = ": free some disk space, then run this again" if error.errno == errno.ENOSPC else ""
        raise click.ClickException(f"{where}{error.strerror or error}{remedy}") from None
