"""The sites whose visitors get errors, by the counts of their backends' answers. Pure; `now` is monotonic.

Rule 1: a site fails once it has given errors over `LASTS_S`, and nearly nothing else since the first.
It takes many errors while the check passes, because a few may be those of one broken page.
Rule 2: a failure does not end by a lack of visitors, or by a stray good answer such as robots.txt.
Rule 3: a check starts no counted failure. It ends one only if it has failed, too, because "/" may be static.
Rule 4: the shares change at most once in `LASTS_S`, or with a failure, which bounds the writes to the store.
Rule 5: the kernel can't count within TLS, so there the checks replace the visitors. Their errors count only
after a good answer, because a working site may always fail at "/".
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from math import ceil, inf
from typing import NamedTuple

from plait.features.https.proxy.caddy_config import Route, Target

LASTS_S, SHARE_WINDOW_S = 60.0, 300.0
MIN_ERRORS, ERRORS_AGAINST_CHECK = 3, 20
"""The errors that start a failure while the check fails; and those while it passes."""
FORGOTTEN_S, FORGOTTEN_AGAINST_CHECK_S = 3600.0, 300.0
"""Errors that are no failure yet don't add up over a longer pause."""
GOOD_TO_END, GOOD_AGAINST_CHECK = 3, 20
"""The good answers beyond the errors that end a failure; and those while the check fails."""
_ERRORS_PER_OTHER = 9


class Answers(NamedTuple):
    """The numbers of answers with the status 5xx, and with 2xx to 4xx."""

    errors: int = 0
    others: int = 0


@dataclass(slots=True)
class _Streak:
    """`good`: the answers that count towards its end. `check_fails` None: no check since an error."""

    first: float
    last: float
    errors: int = 0
    good: int = 0
    check_fails: bool | None = None
    is_failure: bool = False

    def lasts(self, now: float) -> bool:
        pause_s = FORGOTTEN_S if self.check_fails else FORGOTTEN_AGAINST_CHECK_S
        return self.is_failure or now - self.last < pause_s


class SiteAnswers:
    """`percents`: by route, the share of errors in `SHARE_WINDOW_S`, rounded up.

    `failing`: the routes that failed before the agent's restart.
    """

    def __init__(self, failing: Iterable[str] = ()) -> None:
        self.percents: dict[str, int] = {}
        self._streaks = {name: _Streak(0.0, 0.0, check_fails=True, is_failure=True) for name in failing}
        self._has_worked: set[str] = set()
        self._totals: Mapping[Target, Answers] | None = None
        self._recent = deque[tuple[float, str, Answers]]()
        self._shared: tuple[float, object] = -inf, None

    @property
    def failing(self) -> tuple[str, ...]:
        return tuple(sorted(name for name, streak in self._streaks.items() if streak.is_failure))

    def needs_check(self, name: str) -> bool:
        """Whether a request of a check can show that a route has recovered."""
        return name in self._streaks and self._streaks[name].check_fails is not False

    def checked(self, name: str, *, is_good: bool) -> None:
        if streak := self._streaks.get(name):
            if is_good and streak.check_fails:
                del self._streaks[name]
            streak.check_fails = not is_good

    def sampled(self, name: str, now: float, *, is_good: bool) -> None:
        """Take the answer to a check of rule 5."""
        if is_good:
            self._has_worked.add(name)
            self._streaks.pop(name, None)
        elif name in self._has_worked:
            self._judge(name, Answers(errors=1), now)

    def needs_samples(self, name: str) -> bool:
        """Whether a route of rule 5 has given errors, but too few for a failure."""
        return name in self._has_worked and name in self._streaks and not self._streaks[name].is_failure

    def count(
        self,
        sites: Mapping[str, Route],
        totals: Mapping[Target, Answers],
        now: float,
        *,
        sampled: Collection[str] = (),
    ) -> None:
        """Take the kernel's counters, which may have begun anew. The first ones are only the baseline."""
        self._has_worked.intersection_update(sampled)
        before, self._totals = totals if self._totals is None else self._totals, totals
        self._streaks = {
            name: streak
            for name, streak in self._streaks.items()
            if (name in sites or name in sampled) and streak.lasts(now)
        }
        for name, route in sites.items():
            targets = (target for target in (route.target, *route.backends) if target in totals)
            added = [_added(before.get(target, Answers()), totals[target]) for target in targets]
            if any(new := Answers(*map(sum, zip(*added, strict=True)))):
                self._recent.append((now, name, new))
                self._judge(name, new, now)
        while self._recent and self._recent[0][0] <= now - SHARE_WINDOW_S:
            self._recent.popleft()
        shared_at, former = self._shared
        if (state := (set(sites), self.failing)) != former or now - shared_at >= LASTS_S:
            self._shared, self.percents = (now, state), dict.fromkeys(sites, 0) | self._percents()

    def _judge(self, name: str, new: Answers, now: float) -> None:
        streak = self._streaks.setdefault(name, _Streak(now, now))
        if new.errors and not streak.check_fails:
            streak.check_fails = None
        if streak.is_failure:
            streak.good = max(0, streak.good + new.others - new.errors)
            has_ended = streak.good >= (GOOD_AGAINST_CHECK if streak.check_fails else GOOD_TO_END)
        else:
            has_ended = new.errors < _ERRORS_PER_OTHER * new.others
            streak.errors, streak.last = streak.errors + new.errors, now
            needed = MIN_ERRORS if streak.check_fails else ERRORS_AGAINST_CHECK
            streak.is_failure = streak.errors >= needed and now - streak.first >= LASTS_S
        if has_ended:
            del self._streaks[name]

    def _percents(self) -> dict[str, int]:
        errors, answers = Counter[str](), Counter[str]()
        for _, name, new in self._recent:
            errors[name] += new.errors
            answers[name] += sum(new)
        return {name: ceil(100 * errors[name] / count) for name, count in answers.items()}


def _added(before: Answers, total: Answers) -> Answers:
    return Answers(*(new - old if new >= old else new for old, new in zip(before, total, strict=True)))
