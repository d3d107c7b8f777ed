"""The requests that Plait sends to Docker. None of them removes a volume."""

import asyncio
import re
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, Protocol, TypeVar
from urllib.parse import quote

import msgspec

from plait.model.engines.docker import DRIVER, NetworkDefinition
from plait.net.docker.activation import EngineSocket
from plait.net.docker.containers import Container, ListedContainer
from plait.net.docker.networks import ListedNetwork, NetworkMembers, PresentNetwork, creation_request
from plait.net.docker.objects import DockerEvent, EngineObject, Image, Installation, SwarmState, Volume
from plait.net.docker.swarm import (
    AddressPools,
    ListedNode,
    ListedPlugin,
    ListedService,
    ListedTask,
    SwarmObject,
)
from plait.net.http.unix_http import HttpError, whole

T = TypeVar("T")
TROUBLE = (OSError, HttpError, msgspec.DecodeError)
TIMEOUT_S = 90.0
_EVENTS = quote('{"type":["container","network","service","node","plugin"]}')
_ALL_TASKS = quote('{"runtime":["container","attachment",""]}')
_NETWORK_EVENTS = quote('{"type":["network"],"event":["create","destroy"]}')
_STOPPED = quote('{"status":["created","restarting","exited"]}')
_OF_CONTAINERS = re.compile(r"/(containers|images|volumes)/|/networks/.*/(dis)?connect$")
_MAX_EVENT_BYTES = 1 << 20
_AT_ONCE = 64
_FORBIDDEN, _NOT_FOUND, _CONFLICT, _NO_MANAGER = 403, 404, 409, 503


class Transport(Protocol):
    def listen(self, method: str, target: str, body: bytes = b"") -> AsyncGenerator[bytes, None]:
        """As `unix_http.listen`."""


class ContainerError(HttpError):
    """Docker's refusal of a request about containers, images or volumes.

    Docker's `text` may quote a password, so `str` lacks it. Only a command on the same host may show it.
    """

    def __init__(self, status: int, text: str, *, effect: str = "") -> None:
        answer = f"Docker answers with status {status}"
        super().__init__(status, f"{effect}, because {answer}" if effect else answer)
        self.text = text


def in_full(error: Exception) -> str:
    """Return an error with Docker's own text. It must not reach a fault, the log or the store."""
    return f"{error}: {error.text}" if isinstance(error, ContainerError) else str(error)


class _Created(EngineObject, frozen=True, kw_only=True):
    id: str


class DockerEngine:
    """dockerd. Every method raises `TROUBLE`; HttpError means that Docker has refused."""

    def __init__(
        self,
        listen: Callable[[str, str], AsyncGenerator[bytes, None]],
        socket: Transport | None = None,
        *,
        timeout_s: float | None = None,
    ) -> None:
        """`socket`: None if Docker is asked by a relay, which passes on no request with a body."""
        self._listen = listen
        self._socket = socket
        self._timeout_s = timeout_s
        # Without a timeout, the inspections of hung containers would keep their places for ever.
        self._places = nullcontext() if timeout_s is None else asyncio.Semaphore(_AT_ONCE)

    @classmethod
    def at(cls, path: Path | str, *, timeout_s: float | None = TIMEOUT_S) -> "DockerEngine":
        """Return the engine at a socket of this machine."""
        socket = EngineSocket(Path(path))
        return cls(socket.listen, socket, timeout_s=timeout_s)

    async def info(self) -> Installation:
        return await self._get("/info", Installation)

    async def swarm_state(self, *, was_member: bool) -> SwarmState:
        """Return the engine's state in its swarm. A member counts as inactive only after a second request.

        A stopping dockerd ends its node while it still answers open requests, but it accepts no new one.
        """
        node = (await self.info()).swarm
        return (await self.info()).swarm if was_member and node.local_node_state == "inactive" else node

    async def volume(self, name: str) -> Volume | None:
        return await self._find(f"/volumes/{quote(name, safe='')}", Volume)

    async def root(self) -> str:
        """The folder of Docker's data; "" if it is on another machine."""
        return "" if self._socket is None else (await self.info()).docker_root_dir

    async def image(self, name: str) -> Image | None:
        """None: this host lacks it."""
        return await self._find(f"/images/{quote(name)}/json", Image)

    async def image_with_manifests(self, name: str) -> Image | None:
        """As `image`. A relay passes this request on for any name, and that one only for an id."""
        return await self._find(f"/images/{quote(name, safe='')}/json?manifests=1", Image)

    # -- containers

    async def containers(self) -> list[ListedContainer]:
        """All that there are, running or not. This question alone waits for nothing that Docker does."""
        return await self._get("/containers/json?all=true", list[ListedContainer])

    async def stopped_containers(self) -> list[ListedContainer]:
        """As `containers`, but only those that can start, or are starting."""
        return await self._get(f"/containers/json?filters={_STOPPED}", list[ListedContainer])

    async def containers_with_id(self, id: str) -> list[ListedContainer]:
        """As `containers`, but only this one, if it exists. A relay does not pass this request on."""
        filters = quote(msgspec.json.encode({"id": [id]}))
        return await self._get(f"/containers/json?all=true&filters={filters}", list[ListedContainer])

    async def container(self, id: str) -> Container | None:
        """None: it is gone."""
        return await self._find(f"/containers/{quote(id)}/json", Container)

    async def inspect(self, ids: Iterable[str] | None = None) -> list[Container]:
        """Return these containers or else all, sorted by name, without those that are being removed."""
        if ids is None:
            ids = [listed.id for listed in await self.containers()]
        present = filter(None, await asyncio.gather(*map(self.container, ids)))
        lasting = [container for container in present if container.state.status not in ("removing", "dead")]
        return sorted(lasting, key=lambda container: container.name)

    async def definition(self, id: str) -> dict[str, Any]:
        """Return a container's whole inspection."""
        return await self._get(f"/containers/{quote(id)}/json", dict[str, Any])

    async def create_container(self, name: str, request: Mapping[str, object]) -> str:
        """Return its id."""
        answer = await self._request("POST", f"/containers/create?name={quote(name)}", request)
        return msgspec.json.decode(answer, type=_Created).id

    async def archive(self, id: str, path: str) -> bytes:
        """Return a container's file as a tar; b"" if it is missing."""
        with _ignoring(_NOT_FOUND):
            return await self._request("GET", f"/containers/{quote(id)}/archive?path={quote(path)}")
        return b""

    async def unpack(self, id: str, archive: bytes) -> None:
        await self._request("PUT", f"/containers/{quote(id)}/archive?path=/", msgspec.Raw(archive))

    async def start(self, id: str) -> None:
        """Start a container; it may run already."""
        await self._request("POST", f"/containers/{quote(id)}/start")

    async def stop(self, id: str) -> None:
        """Stop a container, so that its restart policy does not start it again."""
        with _ignoring(_NOT_FOUND):
            await self._request("POST", f"/containers/{quote(id)}/stop")

    async def remove_container(self, id: str) -> None:
        """Remove a stopped container. Its volumes stay."""
        with _ignoring(_NOT_FOUND):
            await self._request("DELETE", f"/containers/{quote(id)}")

    async def set_restart_policy(self, id: str, policy: str) -> None:
        """`policy`: as for `--restart`, like `on-failure:3`."""
        name, _, retries = policy.partition(":")
        settings = {"Name": name, "MaximumRetryCount": int(retries) if retries.isdecimal() else 0}
        await self._request("POST", f"/containers/{quote(id)}/update", {"RestartPolicy": settings})

    # -- networks

    async def networks(self) -> list[ListedNetwork]:
        """All that there are, also of other drivers."""
        return await self._get("/networks", list[ListedNetwork])

    async def networks_by_name(self) -> dict[str, PresentNetwork]:
        """Before version 25 two networks may have one name; then the one returned is not Plait's."""
        listed = sorted(await self.networks(), key=lambda network: network.driver != DRIVER)
        return {network.name: network.with_definition() for network in listed}

    async def network(self, network: str) -> ListedNetwork | None:
        """Return the network with a name or id, if there is one."""
        return await self._find(_path_of(network), ListedNetwork)

    async def has_member(self, network: str, container: str) -> bool:
        """Whether a network exists, and has an endpoint of the container with this id."""
        with _ignoring(_NOT_FOUND):
            return container in ((await self._get(_path_of(network), NetworkMembers)).containers or ())
        return False

    async def endpoint_names(self, network: str) -> dict[str, str]:
        """The names of a network's containers by their endpoints' ids, also of one that is joining it."""
        endpoints = (await self._get(_path_of(network), NetworkMembers)).containers or {}
        return {endpoint.endpoint_id: endpoint.name for endpoint in endpoints.values()}

    async def create_network(self, network: NetworkDefinition, *, allocator: str) -> str:
        """Create a network with this IPAM driver, and return its id."""
        return await self._create(creation_request(network, allocator))

    async def create_configuration(self, name: str, labels: Mapping[str, str]) -> str:
        """Create a network that has no device, and that a prune spares. Return its id."""
        return await self._create({"Name": name, "ConfigOnly": True, "Labels": labels})

    async def default_bridge(self, name: str) -> NetworkDefinition:
        """Return the settings that a new bridge gets from Docker's configuration. `name`: an unused one."""
        id = await self.create_configuration(name, {})
        try:
            return (await self._get(_path_of(id), ListedNetwork)).with_definition().definition
        finally:
            await self.remove_network(id)

    async def remove_network(self, network: str) -> None:
        with _ignoring(_NOT_FOUND):
            await self._request("DELETE", _path_of(network))

    async def connect(
        self, network: str, container: str, settings: Mapping[str, object] | None = None
    ) -> None:
        """Add a network (name or id) to a container."""
        request = {"Container": container, "EndpointConfig": settings}
        await self._request("POST", f"{_path_of(network)}/connect", request)

    async def reconnect(self, container: Container) -> None:
        """Give a container its `lost_network` again, if any. A relay has a request of its own for that."""
        if container.lost_network is None:
            return
        if self._socket is None:
            await self._request("POST", f"/containers/{quote(container.id)}/reconnect")
        else:
            await self.connect(container.lost_network, container.id)

    async def disconnect(self, network: str, container: str) -> None:
        """This also takes a network that is gone out of a container's settings."""
        with _ignoring(_NOT_FOUND):
            await self._request(
                "POST", f"{_path_of(network)}/disconnect", {"Container": container, "Force": True}
            )

    # -- a swarm

    async def swarm(self) -> str | None:
        """The id of the swarm that this host manages; None if it manages none."""
        with _ignoring(_NO_MANAGER):
            return (await self._get("/swarm", SwarmObject)).id
        return None

    async def swarm_pools(self) -> AddressPools:
        return await self._get("/swarm", AddressPools)

    async def services(self) -> list[ListedService]:
        """All services of the swarm that this host manages."""
        return await self._get("/services", list[ListedService])

    async def nodes(self) -> list[ListedNode]:
        return await self._get("/nodes", list[ListedNode])

    async def tasks(self) -> list[ListedTask]:
        """All tasks of the swarm, and the places of other containers in its networks."""
        return await self._get(f"/tasks?filters={_ALL_TASKS}", list[ListedTask])

    async def create_idle_service(self, name: str) -> None:
        """Create a service without tasks, unless there is one of that name."""
        template, mode = {"ContainerSpec": {"Image": "none"}}, {"Replicated": {"Replicas": 0}}
        with _ignoring(_CONFLICT):
            await self._request(
                "POST", "/services/create", {"Name": name, "TaskTemplate": template, "Mode": mode}
            )

    async def remove_service(self, name: str) -> None:
        with _ignoring(_NOT_FOUND):
            await self._request("DELETE", f"/services/{quote(name)}")

    # -- managed plugins

    async def plugins(self) -> list[ListedPlugin]:
        return await self._find("/plugins", list[ListedPlugin]) or []

    async def create_plugin(self, name: str, archive: bytes) -> None:
        """`archive`: a tar with config.json and rootfs."""
        await self._request("POST", f"/plugins/create?name={quote(name)}", msgspec.Raw(archive))

    async def enable_plugin(self, name: str) -> None:
        """Docker then waits as long for an answer as after `docker plugin enable`."""
        await self._request("POST", f"/plugins/{quote(name)}/enable?timeout=30")

    async def disable_plugin(self, name: str) -> None:
        """Disable a plugin, even if it is in use."""
        await self._request("POST", f"/plugins/{quote(name)}/disable?force=true")

    async def remove_plugin(self, name: str) -> None:
        with _ignoring(_NOT_FOUND):
            await self._request("DELETE", f"/plugins/{quote(name)}?force=true")

    # -- events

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

    def network_changes(self) -> AsyncGenerator[bytes, None]:
        """Yield once the stream is open, and whenever networks were created or removed."""
        return self._listen("GET", f"/events?filters={_NETWORK_EVENTS}")

    # -- HTTP

    async def _get(self, target: str, kind: type[T]) -> T:
        return msgspec.json.decode(await self._request("GET", target), type=kind)

    async def _find(self, target: str, kind: type[T]) -> T | None:
        with _ignoring(_NOT_FOUND):
            return await self._get(target, kind)
        return None

    async def _create(self, request: Mapping[str, object]) -> str:
        return msgspec.json.decode(await self._request("POST", "/networks/create", request), type=_Created).id

    async def _request(self, method: str, target: str, body: object = None) -> bytes:
        if body is None:
            answer = self._listen(method, target)
        elif self._socket is None:
            raise HttpError(_FORBIDDEN, f"the relay does not pass on {method} {target}")
        else:
            answer = self._socket.listen(method, target, msgspec.json.encode(body))
        try:
            async with self._places, asyncio.timeout(self._timeout_s):
                return await whole(answer, target)
        except TimeoutError:
            raise TimeoutError(f"no answer to {target} in time") from None
        except HttpError as error:
            reason = str(error)
            if not error.status:
                raise ConnectionResetError(reason) from None
            with suppress(msgspec.DecodeError, KeyError):
                reason = msgspec.json.decode(reason, type=dict[str, str])["message"]
            kind = ContainerError if _OF_CONTAINERS.match(target) else HttpError
            raise kind(error.status, " ".join(reason.split())) from None


def _path_of(network: str) -> str:
    return f"/networks/{quote(network, safe='')}"


@contextmanager
def _ignoring(status: int) -> Iterator[None]:
    try:
        yield
    except HttpError as error:
        if error.status != status:
            raise
