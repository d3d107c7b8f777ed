"""The engine that keeps Plait equal to Neutron's database, and what plugins and drivers call of it.

kind.py      a kind of thing that both have: subclass it to add one
settler.py   makes some things equal
audit.py     finds all that differ
parts.py     a change in several writes
problems.py  disagreements, for `plait status`
queue.py     things to settle, and when to try again
worker.py    the thread that does all this in each process
vnis.py      those that Neutron does not give out
election.py  one process of all servers does what has to be done once

Every function here may be called from any thread, and returns at once.
"""

from collections.abc import Callable
from typing import Any, TypeVar

from neutron_lib import exceptions

from plait.model.checks import Invalid
from plait_neutron.sync.kind import Kind, Ref, Row
from plait_neutron.sync.worker import Duty, Worker

__all__ = [
    "Impossible",
    "Kind",
    "Ref",
    "Row",
    "changed",
    "refuse_impossible",
    "register",
    "register_duty",
    "worker",
]

T = TypeVar("T")

worker = Worker()
"""The one of this process."""


class Impossible(exceptions.BadRequest):
    """Plait can't do what a request asks for."""

    message = "%(reason)s"


def register(kind: Kind[Any]) -> None:
    """Follow a kind of thing from now on. Register it after those that it needs."""
    worker.kinds[kind.name] = kind


def register_duty(duty: Duty) -> None:
    """Have one process of all servers run `duty(plait, neutron)`, which never ends."""
    worker.duties[duty.__name__] = duty


def changed(kind: str, *ids: str) -> None:
    """Say that things may have changed, after Neutron has committed it."""
    worker.changed(Ref(kind, id) for id in ids)


def refuse_impossible(check: Callable[[T], object], request: T) -> None:
    """Raise Impossible, for the client, if `check` raises Invalid. Call it before Neutron commits."""
    try:
        check(request)
    except Invalid as error:
        raise Impossible(reason=str(error)) from None
