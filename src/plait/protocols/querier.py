"""The querier of IGMP and MLD as a state machine: when to ask each port, and which of its groups have ended.

    ask a port --ANSWER_S--> count the groups that it did not report --the rest of the interval--> ask again

Rule 1: a group ends after `ROBUSTNESS` queries in a row without a report, never by time alone.
Rule 2: a query does not count if reports may have been lost: the switch was away, or their meter flooded.
Rule 3: a port that leaves a group is asked again, since another member may be behind it.
Source: RFC 3376, sections 6 and 8; RFC 3810, sections 7 and 9.
"""

from collections.abc import Callable, Collection, Iterable, Set
from dataclasses import dataclass, field
from heapq import nsmallest

from plait.wire.membership import ROBUSTNESS, GroupReport

ANSWER_S = 2.0
"""The time for reports to arrive: twice as long as queries allow for them."""
ROUND_S = 1.0
PORTS_A_ROUND = 10
REPORTS_A_ROUND = 80
"""With more, the meter of reports (100 a second) may have dropped some."""


@dataclass(slots=True)
class _Port:
    """`silent`: the groups without a report since the last query, with the queries that they missed."""

    due_s: float
    asked_s: float | None = None
    silent: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Round:
    """The ports to ask now, and the groups that have ended, by port."""

    asked: list[str]
    ended: dict[str, set[str]]


class Querier:
    """`groups_of` returns the groups that the endpoint at a port has joined."""

    def __init__(self, interval_s: float, groups_of: Callable[[str], Collection[str]]) -> None:
        self._interval_s = interval_s
        self._groups_of = groups_of
        self._ports: dict[str, _Port] = {}
        self._next_round_s = 0.0
        self._counted_since_s = 0.0
        self._reports = 0
        self._lossy_s = float("-inf")

    def serve(self, ports: Set[str], now: float) -> None:
        """Ask these ports and no others from now on, the new ones at once."""
        self._ports = {id: self._ports.get(id) or _Port(now) for id in sorted(ports)}

    def receive(self, port: str, reports: Iterable[GroupReport], now: float) -> None:
        """Take a message with reports. Those of ports that are not served count for rule 2."""
        if now - self._counted_since_s >= ROUND_S:
            self._counted_since_s, self._reports = now, 0
        self._reports += 1
        if self._reports > REPORTS_A_ROUND:
            self._lossy_s = now
        if (state := self._ports.get(port)) is None:
            return
        for report in reports:
            state.silent.pop(report.group, None)
            if not report.is_wanted and state.asked_s is None and report.group in self._groups_of(port):
                state.due_s = min(state.due_s, now)

    def next_deadline(self) -> float | None:
        """When `tick` has work; None while no port is served."""
        due_s = min((each.due_s for each in self._ports.values()), default=None)
        return None if due_s is None else max(due_s, self._next_round_s)

    def tick(self, now: float, *, is_heard: bool = True) -> Round:
        """Judge the ports whose time to answer is over, and choose those to ask.

        `is_heard` False: queries and reports don't pass at the moment.
        """
        if not is_heard:
            self._lossy_s = now
        if now < self._next_round_s:
            return Round([], {})
        self._next_round_s = now + ROUND_S
        due = {id: each for id, each in self._ports.items() if each.due_s <= now}
        waiting = [id for id, each in due.items() if each.asked_s is None]
        judged = {id: self._judge(each, each.asked_s) for id, each in due.items() if each.asked_s is not None}
        asked = nsmallest(PORTS_A_ROUND, waiting, key=lambda id: due[id].due_s)
        for id in asked:
            port = due[id]
            port.asked_s, port.due_s = now, now + ANSWER_S
            port.silent = {group: port.silent.get(group, 0) for group in self._groups_of(id)}
        return Round(asked, {id: groups for id, groups in judged.items() if groups})

    def _judge(self, port: _Port, asked_s: float) -> set[str]:
        port.asked_s, port.due_s = None, asked_s + self._interval_s
        if self._lossy_s >= asked_s - ROUND_S:
            return set()
        missed = {group: count + 1 for group, count in port.silent.items()}
        port.silent = {group: count for group, count in missed.items() if count < ROBUSTNESS}
        return missed.keys() - port.silent.keys()
