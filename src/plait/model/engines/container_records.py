"""A host's record of each of its containers, from which `plait ps` lists them.

Rule 1: all hosts can read a record, so it has no environment, command, label or error text.
Rule 2: it has only facts that change with an event of the engine, so a host at rest writes nothing.
"""

from collections.abc import Iterable
from signal import Signals
from typing import Annotated, ClassVar

import msgspec
from msgspec.structs import replace

from plait.model.entities import Entity

DOCKER, PODMAN, CNI = "docker", "podman", "cni"
CREATED, RUNNING, PAUSED, RESTARTING, EXITED = "created", "running", "paused", "restarting", "exited"
STATES = (CREATED, RESTARTING, RUNNING, "removing", PAUSED, EXITED, "dead")
HEALTHS = ("starting", "healthy", "unhealthy")
MAX_TEXT, MAX_ENTRIES = 300, 256
"""The limits of each text and each list in a record."""
Time = Annotated[int, msgspec.Meta(ge=0, le=253_402_300_799)]
"""Until the year 9999. A host may write any number, and readers turn it into a date."""
SENDS_LOGS = "logs"
"""The ability of a host that has the option `remote_logs`."""
TURN_ON_LOGS = "set remote_logs = true in /etc/plait/plait.toml {where} and restart its agent"
SIGNALLED = 128
"""A process that a signal ends has this exit code, plus the signal's number."""
KILLED = SIGNALLED + Signals.SIGKILL
_SIGNALS = {SIGNALLED + signal: signal.name for signal in Signals}


class End(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The end of a container's run. `exit_code` None: Docker had restarted it before the agent could ask.

    `has_lost_process`: the kernel had killed another of its processes for memory, and not its first one.
    """

    at: Time
    exit_code: int | None = None
    is_out_of_memory: bool = False
    has_lost_process: bool = False

    @property
    def signal(self) -> str | None:
        """The signal that the exit code stands for, like "SIGSEGV"."""
        return _SIGNALS.get(self.exit_code or 0)

    def __str__(self) -> str:
        if self.is_out_of_memory:
            return "out of memory"
        if self.exit_code is None:
            return "exit code unknown"
        signal = f", {self.signal}" if self.signal else ""
        earlier = "; earlier, a process ran out of memory" if self.has_lost_process else ""
        return f"exit code {self.exit_code}{signal}{earlier}"


class PortRange(msgspec.Struct, frozen=True, gc=False, order=True, array_like=True):
    """`count` ports of a container from `first` on. If published, they are the host's from `host_port` on.

    `host_port` 0: the engine chooses it at each start. `address` "": all of the host's.
    """

    protocol: str
    first: int
    count: int = 1
    host_port: int = 0
    address: str = ""


class ContainerRecord(Entity, frozen=True, kw_only=True, gc=False):
    """A container at its last inspection. Times are whole seconds since 1970 by its host's clock; 0: never.

    `project`: that of its first network of Plait's; "" if it is in none.
    `is_shared`: it is also in a network of another project, like a proxy for all of them.
    `application`, `service`: Compose's project and service. A swarm's task has only a `service`.
    `health`: one of `HEALTHS`; "" unless it runs with a health check. `restart_policy`: "" for none.
    `image_content`: a digest that is equal for equal images in both of Docker's stores; "" if unknown.
    `configuration`: a digest that is equal for replicas with the same environment, command and mount points.
    `published`: also while it does not run. `ports`: the ids of its ports in Plait's networks.
    `volumes`: the names or sources of its mounts, and their paths in the container.
    `last_end`: also while it runs again. `is_failing`: by its host's rules (`failures.py`).
    `unseen_since`: its engine has not answered since then, so the other fields may be outdated.
    """

    kind: ClassVar[str] = "container record"

    host: str
    id: str
    name: str
    state: str
    engine: str = DOCKER
    project: str = ""
    is_shared: bool = False
    application: str = ""
    service: str = ""
    is_one_off: bool = False
    created_at: Time = 0
    started_at: Time = 0
    finished_at: Time = 0
    paused_at: Time = 0
    health: str = ""
    exit_code: int = 0
    last_end: End | None = None
    is_failing: bool = False
    restarts: int = 0
    restart_policy: str = ""
    image: str = ""
    image_id: str = ""
    image_content: str = ""
    configuration: str = ""
    published: tuple[PortRange, ...] = ()
    exposed: tuple[PortRange, ...] = ()
    ports: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    unseen_since: Time = 0

    @property
    def since(self) -> int:
        """The time at which it entered its state."""
        if self.state == PAUSED:
            return self.paused_at or self.started_at
        return (self.started_at if self.state == RUNNING else self.finished_at) or self.created_at

    @property
    def workload(self) -> str:
        """Its Compose service as APPLICATION/SERVICE, its swarm's service, or its name."""
        return f"{self.application}/{self.service}" if self.application else self.service or self.name

    @property
    def full_lists(self) -> list[str]:
        """The names of its lists that may lack entries."""
        lists = "published", "exposed", "ports", "networks", "volumes"
        return [name for name in lists if len(getattr(self, name)) >= MAX_ENTRIES]

    @property
    def has_process(self) -> bool:
        return self.state in (RUNNING, PAUSED)

    def after(self, earlier: "ContainerRecord | None") -> "ContainerRecord":
        """Return this record with the beginning of a pause that lasts, because no inspection shows that."""
        if earlier and self.paused_at and earlier.paused_at and earlier.started_at == self.started_at:
            return replace(self, paused_at=earlier.paused_at)
        return self


def joined_ranges(ports: Iterable[PortRange]) -> tuple[PortRange, ...]:
    """Return single ports as ranges, because an engine lists each port of `--publish 8000-8999:8000-8999`."""
    ranges: list[PortRange] = []
    for port in sorted(
        set(ports), key=lambda port: (port.protocol, port.address, port.first, port.host_port)
    ):
        if ranges and port == _following(ranges[-1]):
            ranges[-1] = replace(ranges[-1], count=ranges[-1].count + 1)
        else:
            ranges.append(port)
    return tuple(sorted(ranges)[:MAX_ENTRIES])


def _following(ports: PortRange) -> PortRange:
    host_port = ports.host_port and ports.host_port + ports.count
    return replace(ports, first=ports.first + ports.count, count=1, host_port=host_port)
