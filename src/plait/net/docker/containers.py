"""Docker's containers.

An inspection of a container waits until Docker has finished working on it. So its endpoints are final, and so
the agent never inspects one while Docker waits for the plugin. The list of containers comes from a copy and
waits for nothing. Source: Docker Engine API, 1.41; moby, daemon/list.go and daemon/container/view.go.
"""

import re
import signal
from collections.abc import Mapping
from datetime import datetime
from typing import NamedTuple

import msgspec

from plait.model.compose.applications import DataMount
from plait.model.compose.service_data import is_data, source_name
from plait.model.engines.container_records import KILLED, End
from plait.model.engines.docker import INTERFACE_NAME, OVERRIDE_FILE
from plait.net.docker.objects import EngineObject

_GUEST = "container:"
_ONE_OFF = "com.docker.compose.oneoff"
_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
_NEVER = "0001-01-01T00:00:00Z"

HAS_JOBS = (29, 10)
"""The first version of Docker that has schedules."""


def is_job_run(labels: Mapping[str, str] | None) -> bool:
    """Whether Docker has created a container for one run of a job of Compose.

    An image may have Docker's label, too. But Compose notes the image's id only in a service's container.
    Source: docker/compose 5.8, pkg/compose/jobs.go (`buildJobSpec`).
    """
    given = labels or {}
    return "com.docker.job.id" in given and _ONE_OFF in given and "com.docker.compose.image" not in given


class ComposeOrigin(NamedTuple):
    """The service for which `docker compose up` has created a container, from `files` in `folder`."""

    project: str = ""
    service: str = ""
    files: tuple[str, ...] = ()
    folder: str = ""

    @classmethod
    def of(cls, labels: Mapping[str, str] | None) -> "ComposeOrigin":
        """All fields are empty for other containers, also for one-offs."""
        is_lasting = (labels or {}).get(_ONE_OFF) == "False" and not is_job_run(labels)
        return cls.of_any(labels) if is_lasting else cls()

    @classmethod
    def of_any(cls, labels: Mapping[str, str] | None) -> "ComposeOrigin":
        """Return the service or the job of a one-off, too."""

        def label(suffix: str) -> str:
            return (labels or {}).get(f"com.docker.compose.{suffix}", "")

        files = tuple(filter(None, label("project.config_files").split(",")))
        return cls(label("project"), label("service"), files, label("project.working_dir"))

    @property
    def has_override(self) -> bool:
        return any(file.rpartition("/")[2] == OVERRIDE_FILE for file in self.files)


class Binding(NamedTuple):
    """A published `port` like `80/tcp`. `host_port`: a number, a range like `8000-8010`, or "" for any."""

    port: str
    host_ip: str
    host_port: str


class _IpamConfig(EngineObject, frozen=True, kw_only=True, omit_defaults=True):
    address: str = msgspec.field(name="IPv4Address", default="")
    address_v6: str = msgspec.field(name="IPv6Address", default="")
    link_local: list[str] | None = msgspec.field(name="LinkLocalIPs", default=None)


class EndpointSettings(EngineObject, frozen=True, kw_only=True):
    """A container in a network. `endpoint_id` "": not at the moment.

    `dns_names` (API 1.44) has the host name and the short id, which Docker before 25 lists in `aliases`.
    """

    network_id: str = msgspec.field(name="NetworkID")
    endpoint_id: str = msgspec.field(name="EndpointID")
    mac_address: str
    aliases: list[str] | None = None
    dns_names: list[str] | None = msgspec.field(name="DNSNames", default=None)
    links: list[str] | None = None
    address: str = msgspec.field(name="IPAddress", default="")
    address_v6: str = msgspec.field(name="GlobalIPv6Address", default="")
    gateway: str = ""
    gateway_v6: str = msgspec.field(name="IPv6Gateway", default="")
    gw_priority: int = 0
    ipam: _IpamConfig | None = msgspec.field(name="IPAMConfig", default=None)
    driver_opts: dict[str, str] | None = None

    @property
    def interface_name(self) -> str:
        """The name that the container wants for its interface; "" for any."""
        return (self.driver_opts or {}).get(INTERFACE_NAME, "")


class Health(EngineObject, frozen=True, kw_only=True):
    status: str = ""
    failing_streak: int | None = None


class ContainerState(EngineObject, frozen=True, kw_only=True):
    """`error`: why it could not be started. `health` None: it has no health check."""

    running: bool
    paused: bool = False
    status: str = ""
    error: str = ""
    health: Health | None = None
    restarting: bool = False
    started_at: str = _NEVER
    finished_at: str = _NEVER
    pid: int = 0
    exit_code: int = 0
    oom_killed: bool = msgspec.field(name="OOMKilled", default=False)

    @property
    def started_at_s(self) -> float:
        """Seconds since 1970."""
        return msgspec.convert(self.started_at, datetime).timestamp()

    @property
    def finished_at_s(self) -> float:
        return msgspec.convert(self.finished_at, datetime).timestamp()

    def has_started_after(self, time_s: float) -> bool:
        """`time_s`: seconds since 1970."""
        return self.started_at_s > time_s

    @property
    def is_healthy(self) -> bool:
        fails = self.health is not None and self.health.status not in ("healthy", "none")
        return self.running and not self.paused and not fails


class ContainerConfig(EngineObject, frozen=True, kw_only=True):
    """`exposed_ports` like `80/tcp`."""

    image: str = ""
    env: list[str] | None = None
    mac_address: str = ""
    hostname: str = ""
    stop_signal: str = ""
    stop_timeout: int | None = None
    labels: dict[str, str] | None = None
    exposed_ports: dict[str, object] | None = None


class NetworkSettings(EngineObject, frozen=True, kw_only=True):
    networks: dict[str, EndpointSettings] | None
    sandbox_key: str = ""
    ports: dict[str, object] | None = None


class Mount(EngineObject, frozen=True, kw_only=True):
    """`name`: that of a volume."""

    name: str = ""
    source: str = ""
    destination: str = ""
    type: str = ""
    is_writable: bool = msgspec.field(name="RW", default=False)

    @property
    def has_data(self) -> bool:
        return self.is_writable and is_data(self.type, self.source)

    @property
    def location(self) -> str:
        return self.name or self.source

    def recorded(self, folder: str) -> DataMount:
        """`folder`: that of its container's project."""
        source = "" if _ANONYMOUS.fullmatch(self.name) else source_name(self.location, folder)
        return DataMount(path=self.destination, source=source)


class _RestartPolicy(EngineObject, frozen=True, kw_only=True):
    name: str = ""


class _HostPort(EngineObject, frozen=True, kw_only=True):
    host_ip: str = ""
    host_port: str = ""


class _HostConfig(EngineObject, frozen=True, kw_only=True):
    network_mode: str = ""
    restart_policy: _RestartPolicy = _RestartPolicy()
    port_bindings: dict[str, list[_HostPort] | None] | None = None
    dns: list[str] | None = None
    dns_options: list[str] | None = None
    dns_search: list[str] | None = None
    publish_all_ports: bool = False
    privileged: bool = False
    cap_add: list[str] | None = None
    cap_drop: list[str] | None = None
    volumes_from: list[str] | None = None

    @property
    def has_net_admin(self) -> bool:
        """Docker's list of containers does not show this. Source: moby, `TweakCapabilities`."""
        added = {name.upper().removeprefix("CAP_") for name in self.cap_add or ()}
        dropped = {name.upper().removeprefix("CAP_") for name in self.cap_drop or ()}
        return self.privileged or ("NET_ADMIN" not in dropped if "ALL" in added else "NET_ADMIN" in added)


class Container(EngineObject, frozen=True, kw_only=True):
    """A container as `docker inspect` shows it. `image`: an id. `path`, `args`: its command."""

    id: str
    slashed_name: str = msgspec.field(name="Name")
    state: ContainerState
    config: ContainerConfig
    network_settings: NetworkSettings
    host_config: _HostConfig = _HostConfig()
    created: str = _NEVER
    restart_count: int = 0
    image: str = ""
    path: str = ""
    args: list[str] | None = None
    mounts: list[Mount] | None = None

    @property
    def name(self) -> str:
        """Its name as users write it."""
        return self.slashed_name.lstrip("/")

    @property
    def origin(self) -> ComposeOrigin:
        return ComposeOrigin.of(self.config.labels)

    @property
    def environment(self) -> dict[str, str]:
        return dict(setting.partition("=")[::2] for setting in self.config.env or ())

    @property
    def has_process(self) -> bool:
        """Docker also calls a container running while it waits for its restart."""
        return self.state.status in ("running", "paused")

    @property
    def shown_end(self) -> End | None:
        """The last end as far as an inspection shows it. A failed start replaces the exit code, too.

        `OOMKilled` may concern any of its processes: see `docker/containers/last_ends.py`.
        """
        state = self.state
        if (at := int(state.finished_at_s)) <= 0:
            return None
        if self.has_process or state.error:
            return End(at)
        is_fatal = state.oom_killed and state.exit_code == KILLED
        return End(at, state.exit_code, is_fatal, has_lost_process=state.oom_killed and not is_fatal)

    @property
    def is_one_off(self) -> bool:
        """Whether `docker compose run` has created it, or the schedule of a job."""
        return self.labels.get(_ONE_OFF) == "True" or is_job_run(self.labels)

    @property
    def created_at_s(self) -> float:
        """Seconds since 1970."""
        return msgspec.convert(self.created, datetime).timestamp()

    @property
    def has_run(self) -> bool:
        return self.state.started_at != _NEVER

    @property
    def has_failed_start(self) -> bool:
        return not self.state.running and bool(self.state.error)

    @property
    def data_mounts(self) -> list[Mount]:
        """Its writable volumes and bind mounts."""
        return [mount for mount in self.mounts or () if mount.has_data]

    @property
    def has_anonymous_volumes(self) -> bool:
        """Only the container ties these to its service, so their data is lost with it."""
        return any(_ANONYMOUS.fullmatch(mount.name) for mount in self.mounts or ())

    @property
    def networks(self) -> dict[str, EndpointSettings]:
        """Those that it is in or will be, by name."""
        return self.network_settings.networks or {}

    def has_endpoint(self, network: str) -> bool:
        return self.has_process and network in self.networks and bool(self.networks[network].endpoint_id)

    def has_fixed_mac(self, network: str) -> bool:
        """Docker shows that only for a container's first network."""
        is_first = self.host_config.network_mode in (network, self.networks[network].network_id)
        return is_first and bool(self.config.mac_address)

    @property
    def stop_signals(self) -> frozenset[int]:
        """The signals that begin its stop. Others, such as a reload's SIGHUP, leave it running."""
        return frozenset((signal.SIGTERM, signal.SIGKILL, _signal_number(self.config.stop_signal)))

    @property
    def owner(self) -> str | None:
        """The container in whose network namespace it runs as a guest (`--network container:NAME`)."""
        mode = self.host_config.network_mode
        return mode.removeprefix(_GUEST) if mode.startswith(_GUEST) else None

    @property
    def lost_network(self) -> str | None:
        """The network (name or id) that it was created in, if it has no network any more.

        Docker 29 removes a network from a container's settings when the plugin refuses it after
        `CreateEndpoint`. Source: moby 29.0, daemon/container_operations.go.
        """
        if self.networks or self.owner is not None:
            return None
        return self.host_config.network_mode or None

    @property
    def restarts(self) -> bool:
        """Whether Docker is to start it by itself."""
        return self.host_config.restart_policy.name in ("always", "unless-stopped", "on-failure")

    @property
    def always_restarts(self) -> bool:
        """Whether only a user's command can end it."""
        return self.host_config.restart_policy.name in ("always", "unless-stopped")

    @property
    def has_dockers_socket(self) -> bool:
        return any(mount.source.endswith("docker.sock") for mount in self.mounts or ())

    @property
    def publishes(self) -> bool:
        """Whether it was started with `--publish`."""
        return bool(self.host_config.port_bindings)

    @property
    def bindings(self) -> list[Binding]:
        """The ports of `--publish`."""
        given = self.host_config.port_bindings or {}
        return [Binding(port, at.host_ip, at.host_port) for port in given for at in given[port] or ()]

    @property
    def bound(self) -> list[Binding]:
        """The host's ports that Docker has bound for it, which `docker ps` shows."""
        shown = msgspec.convert(self.network_settings.ports or {}, dict[str, list[_HostPort] | None])
        return [Binding(port, at.host_ip, at.host_port) for port in shown for at in shown[port] or ()]

    @property
    def exposed_tcp_ports(self) -> tuple[int, ...]:
        numbers = (port.removesuffix("/tcp") for port in self.config.exposed_ports or ())
        return tuple(sorted(int(number) for number in numbers if number.isdecimal()))

    @property
    def joined(self) -> list[EndpointSettings]:
        """The networks that it is in now, in the order in which Docker prefers their default routes.

        Source: moby, libnetwork/sandbox.go, `Endpoint.Less`.
        """
        if not self.state.running:
            return []
        endpoints = [joined for _, joined in sorted(self.networks.items()) if joined.endpoint_id]
        return sorted(
            endpoints,
            key=lambda endpoint: (-endpoint.gw_priority, not (endpoint.gateway and endpoint.gateway_v6)),
        )

    @property
    def labels(self) -> dict[str, str]:
        return self.config.labels or {}


def _signal_number(name: str) -> int:
    """Return the number of a signal like `SIGQUIT`, `quit`, `3` or `SIGRTMIN+3`; SIGTERM if it has none."""
    if name.isdecimal():
        return int(name)
    base, sign, offset = name.upper().removeprefix("SIG").replace("-", "+-").partition("+")
    try:
        return signal.Signals[f"SIG{base}"] + (int(offset) if sign else 0)
    except (KeyError, ValueError):
        return signal.SIGTERM


class _ListedNetworking(EngineObject, frozen=True, kw_only=True):
    networks: dict[str, EndpointSettings] | None = None


class ListedContainer(EngineObject, frozen=True, kw_only=True):
    """A container as `docker ps --all` shows it, also one that Docker is starting."""

    id: str
    state: str
    host_config: _HostConfig = _HostConfig()
    names: list[str] | None = None
    image: str = ""
    image_id: str = msgspec.field(name="ImageID", default="")
    labels: dict[str, str] | None = None
    network_settings: _ListedNetworking | None = None
    mounts: list[Mount] | None = None

    @property
    def networks(self) -> dict[str, EndpointSettings]:
        """Those that it is in or will be, by name."""
        return (self.network_settings and self.network_settings.networks) or {}

    @property
    def name(self) -> str:
        """Its name as users write it. The other names are those of links to it, like `/client/alias`."""
        return next((name[1:] for name in self.names or () if name.count("/") == 1), "")

    def may_join(self, network: str, names: Mapping[str, str]) -> bool:
        """Whether Docker may be bringing it to a network: by its start, or by `docker network connect`.

        A container that has never run knows its networks by their names alone. `names`: the ids of networks
        by these; they count only if they are recent enough to have this network.
        """
        ids = {joined.network_id for joined in self.networks.values()}
        if self.state in ("running", "paused"):
            return network not in ids
        known = names if network in names.values() else {}
        ids |= {known.get(name, network) for name, joined in self.networks.items() if not joined.network_id}
        return network in ids or network in map(known.get, self.networks)
