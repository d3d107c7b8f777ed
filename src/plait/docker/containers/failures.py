"""The one rule by which a container is a problem, from Docker's inspections and events. Pure.

Rule 1: a service's container is a problem if it is unhealthy, in a crash loop, or has failed and has no
successor. The fault belongs to its service on this host, so it lasts while failing containers replace it.
Rule 2: `RESTARTS` restarts, each within `STREAK_S` of the last, are a crash loop. It ends when the container
has run twice as long as the last time, and at least `STABLE_S`, or exits with 0 after `WORK_S`.
Rule 3: no exit code after `docker stop` is a failure. Only the event `stop` shows that, and `docker kill`
sends none (moby, daemon/stop.go). If the agent has missed the events, a stop signal's code counts as one.
Rule 4: a container that had ended before the agent saw it in Plait's networks counts as stopped.
Rule 5: Compose replaces all containers before it starts the first, so a new one has `DEPLOY_S` for its start.
Rule 6: a container may fail its health check within its grace period after a stop signal, while it drains.
Rule 7: any other container is a problem in a crash loop, also after Docker has given that up. A hook or a
job's run is one if it has failed.
Rule 8: no fault quotes Docker's error, because that may have a password, such as one in a mount's options.
Rule 9: the fault of a crash loop takes a newer end only every `QUOTE_S`, because each change is a write.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from plait.intent.cluster.containers import dated
from plait.model.compose.applications import project_option
from plait.model.engines.container_records import SIGNALLED, End
from plait.model.entities import DEFAULT_PROJECT, RunState
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.net.docker.containers import Container

RESTARTS = 3
STREAK_S = 600.0
STABLE_S = 20.0
WORK_S = 10.0
DEPLOY_S = 45.0
QUOTE_S = 30
_USUAL_GRACE_S, _UNLIMITED_GRACE_S = 10, 600
_NO_START = (
    "see 'docker inspect -f {{{{.State.Error}}}} {container}' there, fix the cause, and run "
    "'docker start {container}'"
)


class Events(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The part of a container's past that no inspection shows. Times are Docker's, in seconds since 1970.

    `runs`: at its last inspection. `is_interrupted`: it ran when Docker ended, and has not run since.
    `loop_run_s`: the duration of its last whole run in a crash loop.
    """

    runs: bool = False
    is_interrupted: bool = False
    died_at: float = 0
    stopped_at: float = 0
    loop_run_s: float = 0


class Observed(NamedTuple):
    """A container's last inspection, its restarts in a row, and its last whole run's duration."""

    container: Container
    streak: int
    ran_s: float = 0
    events: Events | None = None
    """None for a container of rule 4."""
    signalled_at: float = 0
    end: End | None = None
    """The end that its fault quotes."""
    is_task: bool = False
    """Whether it is a hook, or the run of a job."""

    def signalled(self, signal: int | None, at: float) -> "Observed":
        """A container that was unhealthy before its stop stays so, or a restarter would hide that."""
        begins_stop = signal in self.container.stop_signals and not _is_unhealthy(self.container)
        return self._replace(signalled_at=at) if begins_stop else self

    @property
    def stop_due_at(self) -> float:
        """The end of the grace period of rule 6; 0 if its present run has got no stop signal."""
        if not self.signalled_at or self.container.state.has_started_after(self.signalled_at):
            return 0
        grace_s = self.container.config.stop_timeout
        if grace_s is None:
            grace_s = _USUAL_GRACE_S
        return self.signalled_at + (grace_s if grace_s >= 0 else _UNLIMITED_GRACE_S)

    @property
    def stable_at(self) -> float:
        """The time at which its present run ends a crash loop."""
        return self.container.state.started_at_s + stable_after_s(self.ran_s)

    @property
    def start_due_at(self) -> float:
        """The time until which it counts as being deployed; 0 after the first attempt to start it."""
        state = self.container.state
        if state.status != "created" or state.error:
            return 0
        return self.container.created_at_s + DEPLOY_S

    @property
    def was_stopped(self) -> bool:
        """Whether the event `stop` has ended its last run."""
        state, stopped_at = self.container.state, self.events.stopped_at if self.events else 0
        return bool(stopped_at) and not (state.running or state.has_started_after(stopped_at))

    def is_looping(self, now: float) -> bool:
        state = self.container.state
        if self.streak < RESTARTS or not state.running:
            return False
        return state.status == "restarting" or now < self.stable_at


def stable_after_s(last_run_s: float) -> float:
    """Return the time without a crash that ends a loop, by rule 2."""
    return min(STREAK_S, max(STABLE_S, 2 * last_run_s))


def observed(before: Observed | None, container: Container, end: End | None = None) -> Observed:
    """Return the state after an inspection, and its last `end`."""
    counted = _counted(before, container, end)
    if before and before.end and before.end.exit_code is not None and before.streak >= RESTARTS:
        is_held = end and container.state.running and 0 < end.at - before.end.at < QUOTE_S
        end = before.end if is_held else end
    return counted._replace(end=end)


def _counted(before: Observed | None, container: Container, end: End | None) -> Observed:
    """Docker counts restarts by the policy until a user's start."""
    if before is None or container.restart_count < before.container.restart_count:
        # The times of earlier restarts are unknown. They count, so that a loop outlasts the agent's restart.
        return Observed(container, container.restart_count)
    restarts = container.restart_count - before.container.restart_count
    if not restarts:
        return before._replace(container=container)
    ran_s = container.state.finished_at_s - before.container.state.started_at_s
    earlier = before.streak if ran_s < STREAK_S else 0
    if restarts > 1 or before.container.state.status == "restarting":
        ran_s = 0  # Inspections have missed a run, so that time includes Docker's pauses.
    if end and end.exit_code == 0 and ran_s >= WORK_S:
        return Observed(container, 0)
    return Observed(container, earlier + restarts, ran_s)


def state_of(replicas: Sequence[Observed], now: float) -> RunState:
    """Return the state of a service that has these containers on a host."""
    return min((_state(replica, now) for replica in replicas), key=list(RunState).index)


def faults_of(
    replicas: Sequence[Observed], host: str, now: float, *, project: str = DEFAULT_PROJECT
) -> Iterator[tuple[str, Fault]]:
    """Yield the failing containers of a service by rule 1, as their ids and faults, the gravest first."""
    service = replicas[0].container.origin.service
    named = {"service": service, "host": host, "options": project_option(project)}
    for replica in replicas:
        if replica.is_looping(now):
            name, reason = replica.container.name, dated(replica.end)
            yield replica.container.id, fault_kinds.SERVICE_RESTARTS(container=name, reason=reason, **named)
    for container in (replica.container for replica in replicas if now >= replica.stop_due_at):
        if _is_unhealthy(container):
            yield container.id, fault_kinds.SERVICE_UNHEALTHY(container=container.name, **named)
    for replica in replicas:
        if (reason := _failure(replica, now)) and not _has_successor(replica.container, replicas):
            name = replica.container.name
            fault = fault_kinds.SERVICE_FAILED(container=name, reason=reason, **named)
            if replica.container.has_failed_start:
                fault = fault.with_remedy(_NO_START.format(container=name))
            yield replica.container.id, fault


def fails_alone(one: Observed, now: float) -> bool:
    """Whether a container of no service is a problem, by rule 7."""
    has_ended_in_loop = one.streak >= RESTARTS and one.container.state.finished_at_s < one.stable_at
    return one.is_looping(now) or ((one.is_task or has_ended_in_loop) and bool(_failure(one, now)))


def may_change_silently(container: Container) -> bool:
    """Whether a container is in a state that Docker may end without an event.

    Docker may give up a restart. And it sends `health_status` only for a new status, which is "unhealthy"
    already after a pause (moby, daemon/health.go).
    """
    state = container.state
    is_unchecked = (
        state.health is not None and state.health.status == "unhealthy" and not _is_unhealthy(container)
    )
    return state.status == "restarting" or (state.status == "running" and is_unchecked)


def _is_unhealthy(container: Container) -> bool:
    """Docker also calls a container unhealthy while it is stopped or paused, and until its next check."""
    health = container.state.health
    if container.state.status != "running" or health is None:
        return False
    return health.status == "unhealthy" and health.failing_streak != 0


def _state(replica: Observed, now: float) -> RunState:
    container = replica.container
    if container.state.running:
        return RunState.STOPPED if container.state.status == "paused" else RunState.RUNNING
    if now < replica.start_due_at:
        return RunState.STARTING
    is_stopped = replica.events is None or _was_stopped(replica, replica.events)
    return RunState.STOPPED if is_stopped else RunState.ENDED


def _was_stopped(replica: Observed, events: Events) -> bool:
    """Whether a container's owner has stopped it by rule 3, is removing it, or has never started it."""
    container, state = replica.container, replica.container.state
    if state.status == "removing":
        return True
    if container.has_failed_start or events.is_interrupted:
        return False
    if not container.has_run or not state.has_started_after(events.stopped_at):
        return True
    if (replica.end and replica.end.is_out_of_memory) or not state.has_started_after(events.died_at):
        return False
    return container.always_restarts or state.exit_code - SIGNALLED in container.stop_signals


def _failure(replica: Observed, now: float) -> str:
    """Return how a container has failed; "" if it has not."""
    state = replica.container.state
    if replica.events is None or _state(replica, now) is not RunState.ENDED:
        return ""
    if state.error:
        return "it can't start"
    if replica.events.is_interrupted:
        return "it ended with Docker or its host, and was not restarted"
    return dated(replica.end) if state.exit_code else ""


def _has_successor(failed: Container, replicas: Sequence[Observed]) -> bool:
    """Whether its service has got a new container since its end. An older one is only another replica."""
    ended_at = failed.state.finished_at_s
    others = (replica.container for replica in replicas if replica.container.id != failed.id)
    return failed.has_run and any(other.created_at_s > ended_at for other in others)
