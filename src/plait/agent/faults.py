"""A host's health, which `plait status` shows: the states of its components, and all other faults."""

from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from plait.model import fault_kinds
from plait.model.entities import Problem
from plait.model.faults import Fault
from plait.model.messages import Message, remedy_of
from plait.reach.refusals import Refusals

STARTING = "starting"
"""The state of a component until it works or has failed. The agent is not ready before."""
MAX_REPORTED = 20
MAX_TEXT = 600
"""Limits of the host's record of health, which every `plait status` reads."""


class Components:
    """`states` has "ok" or the problem for each component that has reported.

    `remedies` has those of the states that were given as a `Message`. The others have their kind's.
    """

    def __init__(self) -> None:
        self.states: dict[str, str] = {}
        self.remedies: dict[str, str] = {}
        self._details: dict[str, list[Fault]] = {}
        self._watchers: list[Callable[[str], None]] = []

    def on_change(self, watcher: Callable[[str], None]) -> None:
        """Call `watcher` with the name of each component whose state changes."""
        self._watchers.append(watcher)

    def set(self, name: str, state: str) -> None:
        if self.states.get(name) != state:
            self.states[name] = str(state)
            self.remedies.pop(name, None)
            if remedy := remedy_of(state):
                self.remedies[name] = remedy
            for watcher in self._watchers:
                watcher(name)

    def set_problems(self, name: str, problems: Sequence[Fault | str]) -> None:
        """Set the state of a component that has any number of problems."""
        self._details[name] = [problem for problem in problems if isinstance(problem, Fault)]
        self.set(name, Message.joined(problems) or "ok")

    def details(self, host: str) -> tuple[Problem, ...]:
        return tuple(fault.of("host", host) for faults in self._details.values() for fault in faults)


OnFailure = Callable[[object, Exception], None]
"""Gets a part or a callback, and its exception. It raises that again if the caller must not go on."""


def raise_again(source: object, error: Exception) -> None:
    raise error


class Faults:
    """Problems by their source, until they are cleared. `on_change` gets those to report, errors first."""

    def __init__(self, host: str) -> None:
        self.on_change: Callable[[tuple[Problem, ...]], None] = lambda problems: None
        self.reported: tuple[Problem, ...] = ()
        self._host = host
        self._by_source: dict[str, tuple[Problem, ...]] = {}

    def problem(self, fault: Fault, *, peer: str = "") -> Problem:
        """Return a problem of this host, or of its path to `peer`."""
        problem = fault.of("path" if peer else "host", self._host, peer=peer)
        return replace(problem, text=problem.text[:MAX_TEXT], remedy=problem.remedy[:MAX_TEXT])

    def set(self, source: str, *faults: Fault) -> None:
        """Replace the faults of a source. `model/fault_kinds.py` declares their kinds."""
        self.replace(source, map(self.problem, faults))

    def refusals(self, source: str) -> Refusals:
        """Return a decoder of other hosts' records, whose present refusals are a fault of this host."""

        def report(text: str) -> None:
            self.set(
                f"refused by {source}", *([fault_kinds.REFUSED_ANNOUNCEMENT(refusal=text)] if text else ())
            )

        return Refusals(report)

    def clear(self, source: str) -> None:
        """Remove the faults of a source, if it has any."""
        self.replace(source, ())

    def replace(self, source: str, problems: Iterable[Problem]) -> None:
        """Replace all faults of a source."""
        problems = tuple(problems)
        if problems == self._by_source.get(source, ()):
            return
        self._by_source[source] = problems
        if not problems:
            del self._by_source[source]
        present = (problem for of_source in self._by_source.values() for problem in of_source)
        self.reported = tuple(sorted(present, key=lambda fault: fault.is_warning)[:MAX_REPORTED])
        self.on_change(self.reported)
