"""The one rule by which a deployment has worked. Pure.

Rule 1: a container works if it is healthy and has run for `STEADY_S`, or is a job that has ended well. A
container that ends sooner than its service has run before is no job. One that Docker has restarted needs
`_AGAIN_S`, because a busy host stretches the runs of a crash loop.
Rule 2: a container may crash or be unhealthy while others start. It fails only by a run that began after the
patience had ended, because Docker waits up to a minute before a restart (moby, restartmanager.go).
Rule 3: a container of a site must answer, and not with a 5xx. A 503 with `Retry-After` is maintenance.
Rule 4: what has not worked before, and needs a service that does not run on its host yet, can't be judged.
Rule 5: a service behind a site is held to rule 3 only at the ports where the replaced container has met it.
"""

import re
from collections.abc import Callable, Collection, Mapping
from enum import Enum, auto
from typing import NamedTuple

from plait.frontends.engines.labels import OF_FEATURES, SERVICE
from plait.model.engines.traefik import is_traefiks, option
from plait.net.docker.containers import Container

STEADY_S, _AGAIN_S = 5, 10
PATIENCE_S = 35
"""For a database's start, or for the next health check at Docker's default interval."""
_FROM_A_PROXY = (0, 502, 503, 504)
HOST_NAME = re.compile(r"(?:(?<=//)|(?<![\w/.-]))[\w-]+")
"""The `app` of `http://app` and `app.plait.internal`, but not that of a traceback's `/app/main.py`."""


class Verdict(Enum):
    """FALTERS: it does not work, but may still recover. UNKNOWN: it can't be judged, and fails nothing."""

    STARTS = auto()
    FALTERS = auto()
    FAILS = auto()
    UNKNOWN = auto()


class Finding(NamedTuple):
    """A container that is not known to work. `site`: the name for which it was asked, with its `status`."""

    container: Container
    verdict: Verdict
    text: str
    site: str = ""
    status: int | None = None

    def __str__(self) -> str:
        return f"container {self.container.name} {self.text}"


class Answer(NamedTuple):
    """`status` 0: there is none, for the `reason`. None: the container can't be asked."""

    site: str
    status: int | None
    reason: str = ""
    has_retry_after: bool = False

    @property
    def is_good(self) -> bool:
        return 0 < (self.status or 0) < 500


def has_site(labels: Mapping[str, str]) -> bool:
    has_traefik = any(map(is_traefiks, labels)) and (option(labels, "enable") or "").lower() != "false"
    return has_traefik or not labels.keys().isdisjoint(OF_FEATURES)


def is_balanced(labels: Mapping[str, str]) -> bool:
    return SERVICE in labels or has_site(labels)


def of_container(
    container: Container, now: float, *, patient_until: float, served_s: float = 0
) -> Finding | None:
    """Apply rules 1 and 2. Times are in seconds since 1970. `served_s`: how long its service had run."""
    state, shown = container.state, container.shown_end
    is_out_of_memory = shown is not None and shown.is_out_of_memory
    end = "has run out of memory" if is_out_of_memory else f"has exited with status {state.exit_code}"
    if state.status == "restarting":
        verdict = Verdict.FAILS if state.has_started_after(patient_until) else Verdict.FALTERS
        return Finding(container, verdict, f"{end}, and keeps restarting")
    if state.paused:
        return Finding(container, Verdict.UNKNOWN, "is paused")
    if state.error and not state.running:
        return Finding(container, Verdict.FAILS, f"can't start ({state.error})")
    if not container.has_run:
        return Finding(container, Verdict.FAILS, "has not started")
    if not state.running:
        is_server = container.always_restarts or container.publishes or is_balanced(container.labels)
        is_early = served_s > 0 and state.finished_at_s - state.started_at_s < served_s
        return Finding(container, Verdict.FAILS, end) if state.exit_code or is_server or is_early else None
    if state.health is not None and state.health.status == "unhealthy":
        return Finding(container, Verdict.FAILS if now > patient_until else Verdict.FALTERS, "is unhealthy")
    if not state.is_healthy or now < state.started_at_s + (_AGAIN_S if container.restart_count else STEADY_S):
        return Finding(container, Verdict.STARTS, "is starting")
    return None


def of_answer(container: Container, answer: Answer, waited_s: float, *, patience_s: float) -> Finding | None:
    """Apply rule 3. With any patience, a backend without a health check gets its time to open its port."""
    if answer.is_good:
        return None
    text = f"answers {answer.status}" if answer.status else "does not answer"
    if answer.status is None:
        text = "can't be asked"
    text += f" for {answer.site}" + (answer.reason and f" ({answer.reason})")
    if answer.status is None or (answer.status == 503 and answer.has_retry_after):
        return Finding(container, Verdict.UNKNOWN, text, answer.site)
    limit_s = PATIENCE_S if patience_s and answer.status in _FROM_A_PROXY else patience_s
    verdict = Verdict.FALTERS if waited_s < limit_s else Verdict.FAILS
    return Finding(container, verdict, text, answer.site, answer.status)


def may_be_stale(finding: Finding, *, is_regression: bool) -> bool:
    """Whether a site may remember a former address. `is_regression`: it worked before a replacement."""
    is_failing = bool(finding.site) and finding.verdict is not Verdict.UNKNOWN
    return is_failing and (is_regression or finding.status in (0, 502, 504))


def has_failed(findings: Collection[Finding], has_worked: Callable[[Finding], bool]) -> bool:
    """Whether the wait ends. Only a failure of what has worked causes a rollback, so others wait for that."""
    failed = [finding for finding in findings if finding.verdict is Verdict.FAILS]
    pending = [finding for finding in findings if finding.verdict in (Verdict.STARTS, Verdict.FALTERS)]
    return bool(failed) and (any(map(has_worked, failed)) or not any(map(has_worked, pending)))


def excused(finding: Finding, absent: Collection[str], *, needs: Collection[str], log: str) -> Finding:
    """Apply rule 4 to what has not worked before. `depends_on` is often incomplete, so a `log` counts."""
    awaited = [name for name in absent if name in needs or name in HOST_NAME.findall(log)]
    if not awaited or finding.verdict is Verdict.UNKNOWN:
        return finding
    text = f"{finding.text}, while no other host runs {', '.join(sorted(awaited))}"
    return finding._replace(verdict=Verdict.UNKNOWN, text=text)
