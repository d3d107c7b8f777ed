"""The engine that keeps Plait equal to Neutron's database, and what plugins and drivers call of it.

kind.py      a kind of object that both have: subclass it to add one
settler.py   reconciles some objects
audit.py     finds all that differ
parts.py     a change in several writes
plain.py     kinds without revision numbers
problems.py  disagreements, for `plait status`
queue.py     objects to settle, and when to try again
worker.py    the thread that does all this in each process
vnis.py      the VNIs that Neutron does not allocate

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
"""The worker of this process."""


class Impossible(exceptions.BadRequest):
    """Plait can't do what a request asks for."""

    message = "%(reason)s"


def register(kind: Kind[Any]) -> None:
    """Follow a kind of object from now on. Register it after those that it needs."""
    worker.kinds[kind.name] = kind


def register_duty(duty: Duty) -> None:
    """Have one process of all servers run `duty(plait, neutron)`, which never ends."""
    worker.duties[duty.__name__] = duty


def changed(kind: str, *ids: str) -> None:
    """Queue objects that may have changed. Call it after Neutron's commit."""
    worker.changed(Ref(kind, id) for id in ids)


def refuse_impossible(check: Callable[[T], object], request: T) -> None:
    """Raise Impossible, for the client, if `check` raises Invalid. Call it before Neutron commits."""
    try:
        check(request)
    except Invalid as error:
        raise Impossible(reason=str(error)) from None
