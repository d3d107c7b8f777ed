"""A proof that a commit disturbs no connection, at a cost that follows the size of the commit.

Rule 1: a commit cuts a connection only if it closes a factor that a later commit opens again.
Rule 2: a commit opens a connection only if it opens a factor while a later commit closes one.
Rule 3: both shifts must concern the same packets. Shifts of one factor must also have the same other side.

The shifts are upper bounds (`shifts.py`), so a commit without a proof may still be harmless. Then `scope.py`
and `disturbance.py` decide.
"""

from collections import ChainMap, Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator
from functools import reduce
from operator import or_
from typing import TypeVar

from plait.manifest.plan.scope import Scopes, Writes
from plait.manifest.plan.shifts import Factor, Shift, Subject, Subjects
from plait.model.policy import Direction
from plait.model.topology import Span

T = TypeVar("T")

_ALL_OWNERS = object()
_UNBOUNDED = (Factor.ROUTING, Factor.PLACE)
_OF_CONNECTIONS = (*Direction, Factor.PATH, Factor.EXTERNAL_PATH)


class Bounds:
    """The shifts that the later commits of a change have. Ask before each `Scopes.advance`."""

    def __init__(self, scopes: Scopes) -> None:
        self._scopes = scopes
        self._subjects = Subjects(scopes)
        self._stale = self._subjects.reading(scopes.changed)
        self._of_subject: dict[Subject, set[Shift]] = {}
        self._later: defaultdict[Hashable, dict[Span | None, Counter[Shift]]] = defaultdict(dict)
        """The later shifts by factor, sign and owner, and then by zone."""
        self._closing: defaultdict[Factor | Direction, Counter[int]] = defaultdict(Counter)
        """The packets of the later shifts that close."""

    def is_harmless(self, writes: Writes) -> bool:
        """Whether the rules prove that the next writes disturb nothing."""
        now, touched = self._scopes.now, self._subjects.reading(writes)
        then = ChainMap(dict(writes), now)
        for subject in self._stale | touched:
            self._count(self._of_subject.pop(subject, ()), -1)
            self._of_subject[subject] = set(subject(then, self._scopes.final))
            self._count(self._of_subject[subject], 1)
        # The caller may still choose other writes.
        self._stale = touched
        shifts = {each for subject in touched for each in subject(now, then)}
        if not shifts:
            return True
        if self._later[Factor.PLACE, True, None] or any(each.factor in _UNBOUNDED for each in shifts):
            return False
        return not (self._opens_before_another_closes(shifts) or any(map(self._is_reversed_later, shifts)))

    def _opens_before_another_closes(self, shifts: set[Shift]) -> bool:
        """Rule 2 for two different factors. The paths of two ports are different factors, too."""
        for factor in _OF_CONNECTIONS:
            opened = reduce(or_, (each.packets for each in shifts if each.opens and each.factor is factor), 0)
            others = (each for each in _OF_CONNECTIONS if each is not factor or factor is Factor.PATH)
            if opened and any(opened & reduce(or_, self._closing[each], 0) for each in others):
                return True
        return False

    def _is_reversed_later(self, shift: Shift) -> bool:
        """Rules 1 and 2 for one factor. A new allow rule that stays keeps its packets allowed."""
        return any(
            shift.packets & later.packets
            and self._subjects.may_coincide(shift.label, later.label)
            and not (shift.opens and shift.allows and later.allows and shift.label != later.label)
            for later in self._opposites(shift)
        )

    def _opposites(self, shift: Shift) -> Iterator[Shift]:
        for owner in (_ALL_OWNERS,) if shift.owner is None else (shift.owner, None):
            zones = self._later[shift.factor, not shift.opens, owner]
            for zone in zones if shift.zone is None else (shift.zone, None):
                yield from zones.get(zone, ())

    def _count(self, shifts: Iterable[Shift], step: int) -> None:
        for each in shifts:
            for owner in (each.owner, _ALL_OWNERS):
                zones = self._later[each.factor, each.opens, owner]
                if not _add(zones.setdefault(each.zone, Counter()), each._replace(owner=None), step):
                    del zones[each.zone]
            if not each.opens:
                _add(self._closing[each.factor], each.packets, step)


def _add(counter: Counter[T], item: T, step: int) -> Counter[T]:
    """Change a count, and drop it at zero."""
    counter[item] += step
    if not counter[item]:
        del counter[item]
    return counter
