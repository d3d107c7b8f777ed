"""The Docker Engine API: containers and events, as types.

An inspection of a container waits until Docker has finished working on it. So its endpoints are final, and so
the agent never inspects one while Docker waits for the plugin. The list of containers comes from a copy and
waits for nothing. Source: Docker Engine API, 1.41; moby, daemon/list.go and daemon/container/view.go.
"""

import signal
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from datetime import datetime
from pathlib import Path
from urllib.parse import quote

import msgspec

from plait.agent.frontend import Ask, Site
from plait.docker.driver.protocol import INTERFACE_NAME, PortBinding
from plait.frontends.engines.labels import is_ours
from plait.net.docker.activation import EngineSocket
from plait.net.unix_http import HttpError, whole

_EVENTS = quote('{"type":["container","network","service"]}')
_MAX_EVENT_BYTES = 1 << 20
_NO_MANAGER = 503
_GUEST = "container:"
_PROTOCOLS = {"tcp": 6, "udp": 17, "sctp": 132}
_CHANGES = ("start", "die", "destroy", "rename", "pause", "unpause", "kill", "health_status", "update")
"""Actions after which a container has another state, name or restart policy."""


class _EngineObject(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Fields as Docker writes them; others are passed over.

    Fields that list live endpoints have no default, because a missing one would make them all leftovers.
    """


class _IpamConfig(_EngineObject, frozen=True, kw_only=True):
    link_local: list[str] | None = msgspec.field(name="LinkLocalIPs", default=None)


class EndpointSettings(_EngineObject, frozen=True, kw_only=True):
    """A container in a network. `endpoint_id` "": not at the moment.

    `dns_names` (API 1.44) has the host name and the short id, which earlier versions list in `aliases`.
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


class Health(_EngineObject, frozen=True, kw_only=True):
    status: str = ""


class ContainerState(_EngineObject, frozen=True, kw_only=True):
    """`error`: why it could not be started. `health` None: it has no health check."""

    running: bool
    paused: bool = False
    status: str = ""
    error: str = ""
    health: Health | None = None
    started_at: datetime | None = None

    @property
    def is_healthy(self) -> bool:
        fails = self.health is not None and self.health.status not in ("healthy", "none")
        return self.running and not self.paused and not fails


class ContainerConfig(_EngineObject, frozen=True, kw_only=True):
    """`exposed_ports` like `80/tcp`."""

    hostname: str = ""
    stop_signal: str = ""
    labels: dict[str, str] | None = None
    exposed_ports: dict[str, object] | None = None


class NetworkSettings(_EngineObject, frozen=True, kw_only=True):
    networks: dict[str, EndpointSettings]
    sandbox_key: str = ""


class _RestartPolicy(_EngineObject, frozen=True, kw_only=True):
    name: str = ""


class _HostPort(_EngineObject, frozen=True, kw_only=True):
    """`host_port`: a number, a range like `8000-8010`, or "" for any."""

    host_ip: str = ""
    host_port: str = ""


class _HostConfig(_EngineObject, frozen=True, kw_only=True):
    network_mode: str = ""
    restart_policy: _RestartPolicy = _RestartPolicy()
    port_bindings: dict[str, list[_HostPort] | None] | None = None
    dns: list[str] | None = None
    dns_options: list[str] | None = None
    dns_search: list[str] | None = None
    privileged: bool = False
    cap_add: list[str] | None = None


class Container(_EngineObject, frozen=True, kw_only=True):
    """A container as `docker inspect` shows it."""

    id: str
    name: str
    state: ContainerState
    config: ContainerConfig
    network_settings: NetworkSettings
    host_config: _HostConfig = _HostConfig()

    @property
    def title(self) -> str:
        """Its name as users write it."""
        return self.name.lstrip("/")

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
        if self.network_settings.networks or self.owner is not None:
            return None
        return self.host_config.network_mode or None

    @property
    def restarts(self) -> bool:
        """Whether Docker is to start it by itself."""
        return self.host_config.restart_policy.name in ("always", "unless-stopped", "on-failure")

    @property
    def has_net_admin(self) -> bool:
        added = {name.upper().removeprefix("CAP_") for name in self.host_config.cap_add or ()}
        return self.host_config.privileged or not added.isdisjoint(("NET_ADMIN", "ALL"))

    @property
    def publishes(self) -> bool:
        """Whether it was started with `--publish`."""
        return bool(self.host_config.port_bindings)

    @property
    def bindings(self) -> list[PortBinding]:
        """The ports of `--publish`, as Docker names them to a plugin. It leaves out those not exposed."""
        bindings = []
        for port, host_ports in (self.host_config.port_bindings or {}).items():
            number, _, protocol = port.partition("/")
            if port not in (self.config.exposed_ports or ()) or not number.isdecimal():
                continue
            for at in host_ports or ():
                numbers = [int(text) for text in at.host_port.split("-") if text.isdecimal()] or [0]
                bindings.append(
                    PortBinding(
                        proto=_PROTOCOLS.get(protocol or "tcp", 0),
                        port=int(number),
                        host_ip=at.host_ip,
                        host_port=numbers[0],
                        host_port_end=numbers[-1],
                    )
                )
        return bindings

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
        endpoints = [
            joined for _, joined in sorted(self.network_settings.networks.items()) if joined.endpoint_id
        ]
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


class _Service(_EngineObject, frozen=True, kw_only=True):
    address: str = msgspec.field(name="VIP", default="")


class _Endpoint(_EngineObject, frozen=True, kw_only=True):
    name: str
    endpoint_id: str = msgspec.field(name="EndpointID")


class _InspectedNetwork(_EngineObject, frozen=True, kw_only=True):
    services: dict[str, _Service] | None = None
    containers: dict[str, _Endpoint] | None = None


class _ListedObject(_EngineObject, frozen=True, kw_only=True):
    id: str


class ListedNetwork(_ListedObject, frozen=True, kw_only=True):
    """A network as `docker network ls` shows it."""

    name: str
    labels: dict[str, str] | None = None
    options: dict[str, str] | None = None
    internal: bool = False
    attachable: bool = False
    driver: str = ""
    scope: str = ""

    @property
    def compose_project(self) -> str:
        return (self.labels or {}).get("com.docker.compose.project", "")


class _ServiceSpec(_EngineObject, frozen=True, kw_only=True):
    labels: dict[str, str] | None = None


class ListedService(msgspec.Struct, frozen=True, kw_only=True):
    """A swarm's service as its managers show it."""

    id: str = msgspec.field(name="ID")
    spec: _ServiceSpec = msgspec.field(name="Spec")

    @property
    def labels(self) -> dict[str, str]:
        return self.spec.labels or {}


class _Installation(_EngineObject, frozen=True, kw_only=True):
    docker_root_dir: str = ""


class _Swarm(msgspec.Struct, frozen=True, kw_only=True):
    id: str = msgspec.field(name="ID")


class _ListedNetworking(_EngineObject, frozen=True, kw_only=True):
    networks: dict[str, EndpointSettings] | None = None


class ListedContainer(_ListedObject, frozen=True, kw_only=True):
    """A container as `docker ps --all` shows it, also one that Docker is starting."""

    state: str
    names: list[str] | None = None
    labels: dict[str, str] | None = None
    network_settings: _ListedNetworking | None = None

    @property
    def networks(self) -> dict[str, EndpointSettings]:
        """Those that it is in or will be, by name."""
        return (self.network_settings and self.network_settings.networks) or {}

    @property
    def title(self) -> str:
        """Its name as users write it. The other names are those of links to it, like `/client/alias`."""
        return next((name[1:] for name in self.names or () if name.count("/") == 1), "")

    @property
    def endpoints(self) -> frozenset[str]:
        """The ids of its endpoints, which are new at every start."""
        return frozenset(joined.endpoint_id for joined in self.networks.values() if self.state == "running")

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


class EventActor(msgspec.Struct, frozen=True, kw_only=True):
    id: str = msgspec.field(name="ID", default="")
    attributes: dict[str, str] = msgspec.field(name="Attributes", default_factory=dict)


class DockerEvent(msgspec.Struct, frozen=True, kw_only=True):
    """Something that happened to a container, a network or, at managers, to a swarm's service."""

    kind: str = msgspec.field(name="Type", default="")
    action: str = msgspec.field(name="Action", default="")
    actor: EventActor = msgspec.field(name="Actor", default_factory=EventActor)

    @property
    def container(self) -> str | None:
        """The container that has another place, name or state now."""
        if self.kind == "network" and self.action in ("connect", "disconnect"):
            return self.actor.attributes.get("container")
        if self.kind != "container":
            return None
        # The attributes include its labels. Those of a guest have to filter its owner before it starts.
        is_labelled = self.action == "create" and any(map(is_ours, self.actor.attributes))
        return self.actor.id if is_labelled or self.action.partition(":")[0] in _CHANGES else None

    @property
    def signal(self) -> int | None:
        """The signal that Docker has sent to the container. Source: moby, daemon/kill.go."""
        number = self.actor.attributes.get("signal", "")
        return int(number) if self.action == "kill" and number.isdecimal() else None


class DockerEngine:
    """dockerd, asked by `listen`. Everything raises OSError, HttpError and DecodeError."""

    def __init__(self, listen: Ask, socket: EngineSocket | None = None) -> None:
        """`socket`: None if Docker is asked by a relay, which passes on no request with a body."""
        self._listen = listen
        self._socket = socket

    @classmethod
    def of(cls, site: Site) -> "DockerEngine":
        """Return the engine of a host."""
        if site.ask_docker is not None:
            return cls(site.ask_docker)
        socket = EngineSocket(Path(site.config.docker_engine))
        return cls(socket.listen, socket)

    async def _request(self, method: str, target: str) -> bytes:
        return await whole(self._listen(method, target), target)

    async def containers(self) -> list[ListedContainer]:
        """All that there are, running or not. This question alone waits for nothing that Docker does."""
        body = await self._request("GET", "/containers/json?all=true")
        return msgspec.json.decode(body, type=list[ListedContainer])

    async def container(self, id: str) -> Container | None:
        """None: it is gone."""
        try:
            body = await self._request("GET", f"/containers/{quote(id)}/json")
        except HttpError as error:
            if error.status == 404:
                return None
            raise
        return msgspec.json.decode(body, type=Container)

    async def start(self, id: str) -> None:
        """Start a container; it may run already."""
        await self._request("POST", f"/containers/{quote(id)}/start")

    async def stop(self, id: str) -> None:
        """Stop a container, so that its restart policy does not start it again."""
        await self._request("POST", f"/containers/{quote(id)}/stop")

    async def endpoint_names(self, network: str) -> dict[str, str]:
        """The names of a network's containers by their endpoints' ids, also of one that is joining it."""
        body = await self._request("GET", f"/networks/{quote(network)}")
        endpoints = msgspec.json.decode(body, type=_InspectedNetwork).containers or {}
        return {endpoint.endpoint_id: endpoint.name for endpoint in endpoints.values()}

    async def connect(self, network: str, container: str) -> None:
        """Add a network (name or id) to a container."""
        if self._socket is None:
            raise HttpError(403, f"it has lost its network: 'docker network connect {network}' adds it again")
        target, body = f"/networks/{quote(network)}/connect", msgspec.json.encode({"Container": container})
        await whole(self._socket.listen("POST", target, body), target)

    async def networks(self) -> list[ListedNetwork]:
        """All that there are, also of other drivers."""
        return msgspec.json.decode(await self._request("GET", "/networks"), type=list[ListedNetwork])

    async def root(self) -> str:
        """The folder of Docker's data; "" if it is on another machine."""
        if self._socket is None:
            return ""
        return msgspec.json.decode(await self._request("GET", "/info"), type=_Installation).docker_root_dir

    async def swarm(self) -> str | None:
        """The id of the swarm that this host manages; None if it manages none."""
        try:
            return msgspec.json.decode(await self._request("GET", "/swarm"), type=_Swarm).id
        except HttpError as error:
            if error.status == _NO_MANAGER:
                return None
            raise

    async def services(self) -> list[ListedService]:
        """All services of the swarm that this host manages."""
        return msgspec.json.decode(await self._request("GET", "/services"), type=list[ListedService])

    async def virtual_address(self, network: str, service: str) -> str | None:
        """The address of a swarm's service in a network, "" if it has none; None: no task is known yet."""
        body = await self._request("GET", f"/networks/{quote(network)}?verbose=true")
        known = (msgspec.json.decode(body, type=_InspectedNetwork).services or {}).get(service)
        return None if known is None else known.address

    async def events(self) -> AsyncGenerator[DockerEvent | None, None]:
        """Yield None once Docker's event stream is open, then each new event."""
        rest = b""
        async with aclosing(self._listen("GET", f"/events?filters={_EVENTS}")) as portions:
            async for portion in portions:
                if not portion:
                    yield None
                    continue
                *lines, rest = (rest + portion).split(b"\n")
                if len(rest) > _MAX_EVENT_BYTES:
                    raise HttpError(200, f"an event has more than {_MAX_EVENT_BYTES} bytes")
                for line in filter(bytes.strip, lines):
                    yield msgspec.json.decode(line, type=DockerEvent)
