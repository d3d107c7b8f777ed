"""Frontends: interfaces for other programs, such as a container engine's plugin, that run in the agent.

The agent knows none of them. Its caller passes an extension that makes their parts from this host's `Site`:

    Driver(..., extensions=[lambda driver: [Docker(driver.site)]])

A frontend never chooses between the replica and the store. It passes its work to `Site.transact`:

    work --> the replica --it lacks an object, or the work changes a shared one--> the store --> the replica
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, TypeVar

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.part import ContainerPart, Parts
from plait.agent.replica.own_ports import OwnPorts
from plait.agent.replica.records import NeedsStore
from plait.agent.replica.scope import is_attached
from plait.intent import Intent, IntentError, NotFound, PortSpec
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.recent import Recent
from plait.net.devices.host_links import HostLinks
from plait.store import keys
from plait.store.api import Store, StoreError, StoreUnavailable

if TYPE_CHECKING:
    from plait.agent.feeds.reach import ReachFeed
    from plait.agent.host_uplink.uplink import HostUplink
    from plait.agent.report.ports import Reporting
    from plait.net.docker.containers import ListedContainer
    from plait.net.docker.engine import DockerEngine

R = TypeVar("R")


class Relay(Protocol):
    """A controller's access to Docker on a host without an agent. Its methods raise OSError."""

    def ask_docker(self, method: str, target: str) -> AsyncGenerator[bytes, None]:
        """Yield the body of the answer to an HTTP request in portions, the first of them empty."""

    async def saved_container(self, sandbox: str) -> "ListedContainer | None":
        """Return the container of a network namespace from Docker's files."""

    async def detach_from_gateway_bridge(self, device: str) -> None:
        """See `migrations/gateway_bridge.py`. `device` is one of the container's."""


@dataclass(frozen=True, slots=True)
class Site:
    """A frontend's access to its host. `own` has the host's own ports, `transact` reaches all other intent,
    and `engine.view` and `ports` have the results.

    `others`: None if there are no other hosts. `takes_offloads`: whether endpoints may leave
    checksums and segments to the host. `has_agent`: the frontend runs on its host, and can read its files.
    Otherwise a controller runs it, and gives Docker's frontend the host's `relay`.
    `host_uplink`: None on a host with neither an agent nor a relay."""

    config: Config
    own: OwnPorts
    engine: Engine
    ports: "Reporting"
    others: "ReachFeed | None" = None
    takes_offloads: Callable[[], bool] = lambda: True
    links: HostLinks = field(default_factory=HostLinks)
    has_agent: bool = True
    relay: Relay | None = None
    host_uplink: "HostUplink | None" = None
    parts: Parts = field(default_factory=Parts)
    _intents: Recent[str, Intent] = field(default_factory=Recent)

    @property
    def store(self) -> Store:
        """The store, for records that no replica has."""
        return self.own.replica

    def docker_engine(self) -> "DockerEngine":
        """Return a client of the host's Docker, whose requests have no timeout."""
        from plait.net.docker.engine import DockerEngine  # Most hosts don't use Docker.

        if self.relay is not None:
            return DockerEngine(self.relay.ask_docker)
        return DockerEngine.at(self.config.docker_engine, timeout_s=None)

    async def transact(self, project: str, work: Callable[[Intent], Awaitable[R]], *, network: str = "") -> R:
        """Return the result of `work`, which may run twice. Raises what it raises, and StoreError.

        It needs no store if it succeeds in the replica. The replica's refusal counts only during an outage,
        because a watch may be behind the user's last command. `network` (an id): the work lists objects of
        this network, and would find none in a replica without it.
        """
        own = self.own
        refusal: Exception | None = None
        await own.loaded()
        if not (own.replica.has(keys.network.folder(network)) if network else own.replica.is_active):
            return await work(self._in_store(project))
        try:
            with suppress(NeedsStore):
                return await work(own.intent(project))
        except NotFound as error:
            refusal = NotFound(f"{error.problem}, and the store is unavailable", error.way_out)
        except (IntentError, Invalid) as error:
            refusal = error
        if not await own.stored() and refusal is not None:
            raise refusal
        try:
            result = await work(self._in_store(project))
        except StoreUnavailable as error:
            raise refusal or error from None
        with suppress(StoreError):
            await own.replica.refresh()
        return result

    async def create_port(self, project: str, spec: PortSpec, *, is_owned: bool) -> Port:
        """Create a port. Only one that the host owns needs no store. Raises as `OwnPorts.create`."""
        if is_owned and spec.addresses and self.own.records.is_of_swarm(spec.network):
            return await self.own.create_assigned(project, spec)
        if is_owned:
            return await self.own.create(project, spec)
        await self.own.stored()  # The device's former port may still be in the store.
        return await self._in_store(project).ports.create(spec)

    async def delete_port(self, port: Port, subports: Sequence[Port]) -> None:
        """Raises IntentError, StoreError."""
        if is_attached(port) and not subports and self.own.records.port(port.id) is not None:
            self.own.remove(port)
        else:
            await self._in_store(port.project).ports.delete_all([*subports, port])

    async def before_start(self, path: str, *, has_gateway: bool) -> None:
        """Let all parts prepare a container's network namespace: see `ContainerPart`."""
        for part in self.parts.of(ContainerPart):
            await part.before_start(path, has_gateway=has_gateway)

    async def store_backends(self, ports: Collection[str], write: Callable[[Store], Awaitable[R]]) -> R:
        """Let `write` give the store the services of these ports (ids), after the ports themselves.

        The replica can't take this work, because it shows pending and announced backends as if they were
        stored. Raises what `write` raises, and StoreError.
        """
        pending = self.own.records.pending_backends(ports)
        await self.own.write()
        result = await write(self.store)
        await self.own.replica.complete()
        self.own.records.settle(pending)
        return result

    def _in_store(self, project: str) -> Intent:
        """An `Intent` remembers networks, which makes a second port there cheaper."""
        intent = self._intents.get(project) or Intent(self.store, project=project)
        self._intents.put(project, intent)
        return intent
