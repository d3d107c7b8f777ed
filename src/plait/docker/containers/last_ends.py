"""The last end of each container. Docker forgets its exit code and `OOMKilled` when it starts again.

Rule 1: the event `die` has the exit code. If the agent has missed it, inspections have it until a start.
Rule 2: the event `oom` and the field `OOMKilled` may concern any process of the container (moby,
daemon/monitor.go). The container itself has run out of memory only if SIGKILL has ended it within
`_OOM_BEFORE_S`, and Docker has not sent that signal.
Rule 3: containerd watches memory and exits separately, so `oom` may also follow `die`.
Rule 4: an end is on the host's disk only if no inspection shows it, or if `OOMKilled` may mislead.
"""

from collections.abc import Collection
from signal import SIGKILL

from plait.agent.replica.records import ReplicaRecords
from plait.model.engines.container_records import KILLED, End
from plait.net.docker.containers import Container
from plait.net.docker.objects import DockerEvent

_OOM_BEFORE_S, _OOM_AFTER_S = 30, 1
"""Docker sends `die` only after it has removed the container's endpoints."""


class LastEnds:
    """Takes events and inspections."""

    def __init__(self, records: ReplicaRecords) -> None:
        self._ends = records.notes("last end of container", End)
        self._oom_at: dict[str, int] = {}
        """The last `oom` of each present run; 0 if Docker has killed the container since."""

    @property
    def ids(self) -> Collection[str]:
        return self._ends.keys() | self._oom_at.keys()

    def note_event(self, id: str, event: DockerEvent, at: int) -> None:
        if event.action == "oom":
            if (end := self._ends.get(id)) and end.exit_code == KILLED and at - end.at <= _OOM_AFTER_S:
                self._ends[id] = End(end.at, KILLED, is_out_of_memory=True)
            self._oom_at[id] = at
        elif event.action == "start":
            self._oom_at.pop(id, None)
        elif event.signal == SIGKILL and id in self._oom_at:
            self._oom_at[id] = 0
        elif event.action == "die" and (code := event.actor.attributes.get("exitCode", "")).isdecimal():
            oom_at = self._oom_at.pop(id, None)
            is_fatal = oom_at is not None and int(code) == KILLED and at - oom_at <= _OOM_BEFORE_S
            self._ends[id] = End(
                at, int(code), is_fatal, has_lost_process=oom_at is not None and not is_fatal
            )

    def of(self, container: Container) -> End | None:
        """Take an inspection, and return the container's last end."""
        end = self._ends.get(container.id)
        if (shown := container.shown_end) and (end is None or end.at < shown.at):
            end = self._ends[container.id] = shown
        if container.has_process or container.state.oom_killed:
            self.save(container.id)
        return end

    def save(self, id: str) -> None:
        self._ends.put(id, self._ends.get(id))

    def forget(self, id: str) -> None:
        self._ends.put(id, None)
        self._oom_at.pop(id, None)
