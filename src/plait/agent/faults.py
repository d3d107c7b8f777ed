"""A host's health, which `plait status` shows: one registry of its present faults.

A fault belongs to a component, without which the host is not ready, or to any other source. The strings in
the host's record are derived from the faults.
"""

from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from plait.model.entities import NO_CONTAINERS, ContainerReport, Health, Problem, RunState
from plait.model.health import components, fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import Message, abridged, remedy_of
from plait.reach.refusals import Refusals

STARTING = "starting"
"""The state of a component until it works or has failed. The agent is not ready before."""
MAX_REPORTED = 200
MAX_TEXT = 600
"""Limits of the host's record of health, which every `plait status` reads. Accepted faults count, too."""

OnFailure = Callable[[object, Exception], None]
"""Gets a part or a callback, and its exception. It raises that again if the caller must not go on."""


def first_faults(faults: Iterable[Fault], most: int) -> list[Fault]:
    """Return the first `most` faults, and then one that counts the others."""
    found = list(dict.fromkeys(faults))
    left_out = [fault.kind.is_notice for fault in found[most:]]
    return [*found[:most], _more(left_out)] if left_out else found


def _more(are_notices: Sequence[bool]) -> Fault:
    """Without it, accepted problems could hide the others, and the verdict would be well."""
    if problems := are_notices.count(False):
        return fault_kinds.MORE_FAULTS(count=problems)
    return fault_kinds.MORE_NOTICES(count=len(are_notices))


def raise_again(source: object, error: Exception) -> None:
    raise error


class Faults:
    """Faults until they are cleared. `on_change` gets those to report beside the components, errors first."""

    def __init__(self, host: str) -> None:
        self.on_change: Callable[[tuple[Problem, ...]], None] = lambda problems: None
        self.on_containers: Callable[[], None] = lambda: None
        self.reported: tuple[Problem, ...] = ()
        self.containers = NO_CONTAINERS
        self._host = host
        self._by_source: dict[str, tuple[Problem, ...]] = {}
        self._by_component: dict[str, tuple[Fault, ...]] = {}
        self._watchers: list[Callable[[str], None]] = []

    def health(self, *, without: str = "") -> Health:
        """Return the host's record, `without` the state of one component."""
        states = {name: self.state(name) for name in sorted(self._by_component) if name != without}
        services = self.containers.services or ()
        return Health(
            host=self._host,
            components=tuple((name, str(state)) for name, state in states.items()),
            remedies=tuple((name, state.remedy) for name, state in states.items() if state.remedy),
            problems=tuple(problem for problem in self.reported if not problem.is_notice),
            notices=tuple(problem for problem in self.reported if problem.is_notice),
            containers=self.containers,
            deploying=tuple(report.workload for report in services if report.state is RunState.STARTING),
            details=tuple(
                fault.of("host", self._host)
                for name, faults in self._by_component.items()
                for fault in faults
                if fault.kind != components.kind_of(name)
            ),
        )

    def set_containers(self, report: ContainerReport) -> None:
        if report != self.containers:
            self.containers = report
            self.on_containers()

    # -- components

    def state(self, component: str, default: str = "") -> Message:
        """Return "ok", or a component's faults in one line; `default` until it has reported."""
        if (faults := self._by_component.get(component)) is None:
            return Message(default)
        return Message.joined(faults) if faults else Message("ok")

    def on_component(self, watcher: Callable[[str], None]) -> None:
        """Call `watcher` with the name of each component whose faults change."""
        self._watchers.append(watcher)

    def set_component(self, name: str, problems: Iterable[Fault | str]) -> None:
        """Replace the faults of a component. A message becomes a fault of the component's own kind."""
        kind = components.kind_of(name)
        faults = tuple(
            problem if isinstance(problem, Fault) else Fault(kind, str(problem), remedy_of(problem))
            for problem in problems
        )
        if faults != self._by_component.get(name):
            self._by_component[name] = faults
            for watcher in self._watchers:
                watcher(name)

    def set_state(self, component: str, state: str) -> None:
        """As `set_component`, for "ok" or a single message."""
        self.set_component(component, () if state == "ok" else (state,))

    # -- other sources

    def problem(self, fault: Fault, *, peer: str = "") -> Problem:
        """Return a problem of this host, or of its path to `peer`."""
        problem = fault.of("path" if peer else "host", self._host, peer=peer)
        return replace(
            problem, text=abridged(problem.text, MAX_TEXT), remedy=abridged(problem.remedy, MAX_TEXT)
        )

    def set(self, source: str, *faults: Fault) -> None:
        """Replace the faults of a source. `model/health/fault_kinds.py` declares their kinds."""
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
        present = dict.fromkeys(problem for of_source in self._by_source.values() for problem in of_source)
        reported = sorted(present, key=lambda fault: (fault.is_notice, fault.is_notice or fault.is_warning))
        if len(reported) > MAX_REPORTED:
            left_out = [problem.is_notice for problem in reported[MAX_REPORTED - 1 :]]
            reported[MAX_REPORTED - 1 :] = [self.problem(_more(left_out))]
        self.reported = tuple(reported)
        self.on_change(self.reported)
