"""The crash loops of a swarm's tasks, which the swarm replaces instead of restarting them. Pure.

Rule 1: the tasks of one slot count as the runs of one container, so replicas that fail together are no loop.
Rule 2: a task has crashed if it ends with an error, and has got no signal from Docker. An update or a scaling
sends one (moby, daemon/cluster/executor/container/controller.go). Any other end starts the count again.
Rule 3: the successor may run on another host, so only time ends a loop.
"""

from plait.docker.containers.failures import RESTARTS, STREAK_S, stable_after_s
from plait.net.docker.objects import DockerEvent

TASK_NAME = "com.docker.swarm.task.name"
"""SERVICE.SLOT.TASK. A global service has its node in place of a slot."""


class TaskLoops:
    """`ends_at`: by the container of each task that has crashed in a loop, the end of that verdict."""

    def __init__(self) -> None:
        self.ends_at: dict[str, float] = {}
        self._signalled: set[str] = set()
        self._crashes: dict[str, tuple[int, float]] = {}
        """By slot, the number of crashes in a row, and the time of the last."""

    def note_event(self, id: str, event: DockerEvent, at: float) -> None:
        if not (slot := event.actor.attributes.get(TASK_NAME, "").rpartition(".")[0]):
            return
        if event.action == "kill":
            self._signalled.add(id)
        elif event.action == "die":
            self._crashes = {name: last for name, last in self._crashes.items() if at - last[1] < STREAK_S}
            earlier, last_at = self._crashes.pop(slot, (0, at))
            if id not in self._signalled and event.actor.attributes.get("exitCode", "0") != "0":
                self._crashes[slot] = earlier + 1, at
                if earlier + 1 >= RESTARTS:
                    self.ends_at[id] = at + stable_after_s(at - last_at)

    def forget(self, id: str) -> None:
        self.ends_at.pop(id, None)
        self._signalled.discard(id)
