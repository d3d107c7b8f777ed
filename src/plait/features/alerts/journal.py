"""The incidents that follow from a series of verdicts, and the events that are worth a message. Pure.

Rule 1: a start or an end is due when it has lasted `HOLD_S`, so deployments and restarts send nothing.
Rule 2: a due event takes along all that are half as old, so a failure and its consequences are one message.
Rule 3: the more often a problem has returned, the later its end is due. That bounds its messages.
Rule 4: a problem does not end while the host that has reported it is silent.
Rule 5: beyond `MAX_OPEN` incidents, muted ones give way. If that is not enough, one more incident says so.
Rule 6: a planned problem is due after `PLANNED_S`, unless it has outlasted maintenance. If a problem that is
planned or in maintenance gets another cause, that has to last `HOLD_S`, too.
Rule 7: news, such as a dropped connection, has a start but no end. It is new again after `FAMILIAR_S` without
it, so a nightly or weekly job sends one message. It takes no room from the open problems.
"""

from collections.abc import Callable, Iterable, Mapping, Set

from msgspec.structs import replace

from plait.features.alerts.faults import OVERFLOW
from plait.features.alerts.model import Incident, Stage
from plait.migrations.engine_texts import without_engine_text
from plait.model.entities import Problem
from plait.model.health.accepted_problems import identity_of

RECORD_S = 10.0
"""A shorter problem leaves no record."""
HOLD_S = 60.0
PLANNED_S = 600.0
DAY_S = 86400.0
END_HOLDS_S = (HOLD_S, HOLD_S, 3600.0, 6 * 3600.0)
"""The hold of an end, by the number of that problem's ends in the day before."""
BRIEF_WINDOW_S, BRIEF_SUM_S = 900.0, 450.0
"""A problem that never lasts `HOLD_S` is due once it has filled this much of that window."""
MAX_INCIDENTS, MAX_OPEN, MAX_AGE_S = 200, 100, 90 * DAY_S
MAX_NEWS, FAMILIAR_S = 64, 8 * DAY_S
_TEXT_BYTES, _NAME_BYTES = 600, 150
"""With these limits a journal fits into one commit."""
_OVERFLOW = OVERFLOW(count=MAX_OPEN).of("cluster", "")


class Journal:
    """`incidents` and `news`: the oldest first."""

    def __init__(self, incidents: Iterable[Incident] = ()) -> None:
        self.incidents = list(incidents)
        self.news: list[Incident] = []

    def observe_news(self, notices: Iterable[Problem], now: float) -> None:
        """Apply rule 7 to the present news. Call it before `observe`, which makes room in the record."""
        present = {identity_of(notice): notice for notice in map(_bounded, notices)}
        known = []
        for incident in self.news:
            if present.pop(identity_of(incident.problem), None):
                known.append(replace(incident, started=min(now, incident.started), ended=None))
            elif incident.due is Stage.START and now - (incident.ended or now) < FAMILIAR_S:
                known.append(replace(incident, ended=incident.ended or now))
        past = [incident for incident in known if incident.ended and incident.sent is Stage.START]
        displaced = past[: max(0, len(known) + len(present) - MAX_NEWS)]
        self.news = [incident for incident in known if incident not in displaced]
        self.news += [Incident(problem=notice, started=now) for notice in present.values()]
        del self.news[MAX_NEWS:]

    def observe(
        self,
        problems: Iterable[Problem],
        now: float,
        *,
        silent: Set[str] = frozenset(),
        is_muted: Callable[[Problem], bool] = lambda problem: False,
        maintenance: Callable[[Problem], str] = lambda problem: "",
    ) -> None:
        """Start and end incidents by the present problems. `silent`: the hosts that report nothing.

        `maintenance` returns the object whose maintenance covers a problem, or "".
        """
        self.incidents = [_not_after(incident, now) for incident in self.incidents]
        present: dict[tuple[str, str], Problem] = {}
        for bounded in map(_bounded, problems):
            if (twin := present.get(identity_of(bounded))) is None or is_muted(twin):
                present[identity_of(bounded)] = bounded
        left_out = self._make_room(present, is_muted)
        for unfollowed in left_out:
            del present[identity_of(unfollowed)]
        if not all(map(is_muted, left_out)):
            present[identity_of(_OVERFLOW)] = _OVERFLOW
        for index, incident in enumerate(self.incidents):
            if _is_closed(incident):
                continue
            if problem := present.pop(identity_of(incident.problem), None):
                self.incidents[index] = _continued(incident, problem, now, maintenance)
            elif incident.ended is None and not _is_hidden(incident, silent):
                self.incidents[index] = replace(incident, ended=now)
        self.incidents += [
            Incident(problem=new, started=now, maintenance=maintenance(new)) for new in present.values()
        ]
        self._forget(now)

    def announce(self, now: float, is_muted: Callable[[Problem], bool]) -> None:
        """Make events due by rules 1 to 3. A muted problem has no start, but a due start gets its end."""
        waits_s: dict[int, float] = {}
        both = [*self.incidents, *self.news]
        for index, incident in enumerate(both):
            if incident.ended is None and incident.due is Stage.NONE and not is_muted(incident.problem):
                waits_s[index] = self._start_due_at(incident, now) - now
            elif incident.ended is not None and incident.due is Stage.START and index < len(self.incidents):
                waits_s[index] = incident.ended + self._end_hold_s(incident) - now
        if all(wait_s > 0 for wait_s in waits_s.values()):
            return
        for index, wait_s in waits_s.items():
            if wait_s <= HOLD_S / 2:
                both[index] = replace(both[index], due=Stage(both[index].due + 1))
        self.incidents, self.news = both[: len(self.incidents)], both[len(self.incidents) :]

    def unsent(self) -> list[Incident]:
        """Return the incidents of the next message."""
        return [incident for incident in (*self.incidents, *self.news) if incident.sent < incident.due]

    def mark_sent(self, sent: Iterable[Incident]) -> None:
        """Note that the receiver has a result of `unsent`. More may have become due since."""
        stages = {(identity_of(incident.problem), incident.started): incident.due for incident in sent}
        for incidents in (self.incidents, self.news):
            for index, incident in enumerate(incidents):
                if stage := stages.get((identity_of(incident.problem), incident.started)):
                    incidents[index] = replace(incident, sent=stage, due=max(stage, incident.due))

    def withdraw(self) -> None:
        """Forget all messages, because there is no receiver. A later one gets the problems of its time."""
        for incidents in (self.incidents, self.news):
            incidents[:] = (replace(incident, due=Stage.NONE, sent=Stage.NONE) for incident in incidents)

    def recorded(self, now: float) -> tuple[Incident, ...]:
        """Return the incidents that are worth saving. Their causes may be many, and each verdict has them."""
        lasting = (incident for incident in self.incidents if not _is_brief(incident, now))
        return tuple(replace(incident, problem=replace(incident.problem, causes=())) for incident in lasting)

    def is_settled(self, now: float) -> bool:
        """Whether the last start or end is so old that rule 1 has decided on it."""
        events = (one.ended or one.worsened or one.started for one in (*self.incidents, *self.news))
        return all(abs(now - event) > 2 * HOLD_S for event in events)

    @property
    def has_open(self) -> bool:
        return not all(map(_is_closed, self.incidents))

    def _make_room(
        self, present: Mapping[tuple[str, str], Problem], is_muted: Callable[[Problem], bool]
    ) -> list[Problem]:
        """Drop muted incidents by rule 5, and return the present problems that have no room."""
        staying = {
            identity_of(incident.problem): incident
            for incident in self.incidents
            if not _is_closed(incident)
            if incident.due is Stage.START or identity_of(incident.problem) in present
        }
        new = [problem for identity, problem in present.items() if identity not in staying]
        staying.pop(identity_of(_OVERFLOW), None)
        room = max(0, MAX_OPEN - len(staying))
        if len(new) <= room:
            return []
        lacking = max(0, sum(not is_muted(problem) for problem in new) - room)
        muted = (incident for incident in staying.values() if is_muted(incident.problem))
        dropped = sorted(muted, key=lambda incident: incident.due)[:lacking]
        self.incidents = [incident for incident in self.incidents if incident not in dropped]
        displaced = [incident.problem for incident in dropped if identity_of(incident.problem) in present]
        return displaced + sorted(new, key=is_muted)[room + len(dropped) :]

    def _of_same_problem(self, incident: Incident) -> list[Incident]:
        identity = identity_of(incident.problem)
        return [other for other in self.incidents if identity_of(other.problem) == identity]

    def _start_due_at(self, incident: Incident, now: float) -> float:
        if incident.problem.is_planned and not incident.maintenance:
            return incident.started + PLANNED_S
        if incident.worsened is not None:
            return incident.worsened + HOLD_S
        present_s = 0.0
        for other in self._of_same_problem(incident):
            if other.due is Stage.NONE and not (
                other.problem.is_planned or other.maintenance or other.worsened
            ):
                present_s += max(0, (other.ended or now) - max(other.started, now - BRIEF_WINDOW_S))
        return incident.started + (0 if present_s >= BRIEF_SUM_S else HOLD_S)

    def _end_hold_s(self, incident: Incident) -> float:
        ends = [other.ended or 0 for other in self._of_same_problem(incident) if other.due is Stage.END]
        recent = sum(incident.started - ended < DAY_S for ended in ends)
        return END_HOLDS_S[min(recent, len(END_HOLDS_S) - 1)]

    def _forget(self, now: float) -> None:
        closed = list(filter(_is_closed, self.incidents))
        dropped = {old for old in closed if _is_brief(old, now) or now - (old.ended or now) > MAX_AGE_S}
        # The oldest go first, but those that the receiver still lacks go last.
        for incident in sorted(closed, key=lambda old: old.sent < old.due):
            if len(self.incidents) + len(self.news) - len(dropped) > MAX_INCIDENTS:
                dropped.add(incident)
        self.incidents = [incident for incident in self.incidents if incident not in dropped]


def joined_outages(incidents: Iterable[Incident]) -> list[Incident]:
    """Return the incidents of several hosts' journals; those of one problem that overlap become one."""
    joined: list[Incident] = []
    last: dict[tuple[str, str], int] = {}
    for incident in sorted(incidents, key=lambda incident: incident.started):
        index = last.setdefault(identity_of(incident.problem), len(joined))
        earlier = joined[index] if index < len(joined) else None
        if earlier is None or (earlier.ended is not None and earlier.ended + RECORD_S < incident.started):
            last[identity_of(incident.problem)] = len(joined)
            joined.append(incident)
        else:
            ended = earlier.ended and incident.ended and max(earlier.ended, incident.ended)
            joined[index] = replace(
                earlier, ended=ended, maintenance=earlier.maintenance or incident.maintenance
            )
    return joined


def _is_closed(incident: Incident) -> bool:
    """Whether the same problem would be a new incident."""
    return incident.ended is not None and incident.due is not Stage.START


def _is_brief(incident: Incident, now: float) -> bool:
    return incident.due is Stage.NONE and (incident.ended or now) - incident.started < RECORD_S


def _is_hidden(incident: Incident, silent: Set[str]) -> bool:
    """Rule 4. It needs a due start, or the last seconds of a host that shuts down would be reported."""
    problem = incident.problem
    reporters = (problem.name, problem.peer) if problem.kind in ("host", "path") else (problem.seen_by,)
    return incident.due is Stage.START and not silent.isdisjoint(reporters)


def _continued(
    incident: Incident, problem: Problem, now: float, maintenance: Callable[[Problem], str]
) -> Incident:
    if incident.ended is not None:
        return replace(incident, ended=None)
    before, is_changed = incident.problem, False
    if incident.due is Stage.NONE:
        is_changed = _situation(before) != _situation(problem)
        if covering := maintenance(problem):
            incident = replace(incident, maintenance=covering)
        elif maintenance(before) or (before.is_planned and not problem.is_planned):
            incident = replace(incident, worsened=now)
    if now - incident.started > HOLD_S and not is_changed:
        return incident  # A count in its text must not cause a write for each change.
    return replace(incident, problem=problem)


def _not_after(incident: Incident, now: float) -> Incident:
    """Return an incident without times in the future, whose message would wait after a clock was set back."""
    if max(incident.started, incident.ended or 0, incident.worsened or 0) <= now:
        return incident
    ended, worsened = (at and min(at, now) for at in (incident.ended, incident.worsened))
    return replace(incident, started=min(incident.started, now), ended=ended, worsened=worsened)


def _situation(problem: Problem) -> object:
    return problem.code, problem.remedy, problem.seen_by, problem.is_planned, problem.causes


def _bounded(problem: Problem) -> Problem:
    """Return a problem with short, printable texts. A host may have reported anything."""
    return Problem(
        kind=one_line(problem.kind, _NAME_BYTES),
        name=one_line(problem.name, _NAME_BYTES),
        project=problem.project and one_line(problem.project, _NAME_BYTES),
        alias="" if problem.peer else one_line(problem.alias, _NAME_BYTES),  # Both would exceed a commit.
        peer=one_line(problem.peer, _NAME_BYTES),
        code=one_line(problem.code, _NAME_BYTES),
        subject=one_line(problem.subject, _NAME_BYTES),
        seen_by=one_line(problem.seen_by, _NAME_BYTES),
        text=one_line(without_engine_text(problem.text), _TEXT_BYTES),
        remedy=one_line(problem.remedy, _TEXT_BYTES),
        is_warning=problem.is_warning,
        is_planned=problem.is_planned,
        causes=problem.causes,
    )


def one_line(text: str, most_bytes: int) -> str:
    """Return the beginning of a text, with spaces for its control characters."""
    if not text.isprintable():
        text = "".join(character if character.isprintable() else " " for character in text[:most_bytes])
    return text.encode()[:most_bytes].decode(errors="ignore")
