"""Errors of a request. Every message names the value, and the remedy follows the colon."""

from collections.abc import Sequence
from typing import NamedTuple

from plait.model.messages import PlaitError
from plait.store.api import StoreDenied


def counted(count: int, thing: str) -> str:
    """Like "1 port" or "3 addresses"."""
    if count == 1:
        return f"{count} {thing}"
    return f"{count} {thing}{'es' if thing.endswith('s') else 's'}"


def some(thing: str, of: Sequence[str], *, shown: int = 3) -> str:
    """Like "5 ports (a, b, c, ...)"."""
    listed = ", ".join(sorted(of)[:shown]) + (", ..." if len(of) > shown else "")
    return f"{counted(len(of), thing)} ({listed})"


class IntentError(PlaitError):
    """The request conflicts with the present state; nothing was written."""

    def __init__(self, problem: str, way_out: str) -> None:
        super().__init__(problem, way_out)
        self.problem = problem
        self.way_out = way_out


class NotGranted(IntentError, StoreDenied):
    """A manager has refused the commit of a confined host."""


class SoughtName(NamedTuple):
    """A name that was not found, the prefixes of the keys of those that exist, and their project, if any."""

    name: str
    prefixes: Sequence[str]
    project: str | None = None


class NotFound(IntentError):
    """The project has no such object."""

    def __init__(self, problem: str, way_out: str, sought: SoughtName | None = None) -> None:
        super().__init__(problem, way_out)
        self.sought = sought


class Ambiguous(IntentError):
    """Several objects have the title that was given for a name."""


class Taken(IntentError):
    """Another object has the name, address, MAC, VNI or device.

    `ports`: the ids of the ports that have a name, if a service needs it.
    """

    def __init__(self, problem: str, way_out: str, *, ports: Sequence[str] = ()) -> None:
        super().__init__(problem, way_out)
        self.ports = ports


class TakenAsSpare(Taken):
    """A host holds the address of `claim` in advance, and returns it on request (`commit/spares.py`)."""

    def __init__(self, claim: str, host: str) -> None:
        super().__init__(
            f"host {host!r} holds address {claim.rpartition('/')[2]} for its containers, and does not answer",
            f"choose another address, start that host's agent, or run 'plait host delete {host}'",
        )
        self.claim = claim


class InUse(IntentError):
    """Other objects depend on the object that was to be deleted."""


class Full(IntentError):
    """No address or number is left."""


class Stale(IntentError):
    """The store changed under every attempt; trying again may well work."""


class Unmet(IntentError):
    """A compare that the caller has added to a change does not hold."""


class NotUp(IntentError):
    """A port did not come up: its agent reported an error, or nothing in time."""


class NotConfirmed(IntentError):
    """A change was stored, but a host did not confirm in time that packets obey it."""


class Clash(IntentError):
    """Routers would reach overlapping subnets, or their routes would form a loop."""
