"""Egress and `-p` on a host without an agent, where Docker's gateway bridge stands in for the host uplink.

Docker adds that bridge to a container whose networks name no gateway. Its packets pass no flow.

Rule 1: a container gets the bridge only if the host uplink would give it egress, and no rule filters it.
Rule 2: a container that Docker does not name at its start does not get it.
Rule 3: when rule 1 ends for a running container, its link to the bridge is set down.
Rule 4: no container gets the bridge before the relay guards its port, unless its owner has chosen the bridge.
Rule 5: a container with NET_ADMIN does not get it: it could disguise its port before the relay has seen that.
Only Docker's files show this at a start. Without them, its link is set down after its inspection.
Source: moby, libnetwork/default_gateway.go.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple, Protocol

from plait.agent.frontend import Site
from plait.docker.driver.endpoints import DockerEndpoints
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.engines import labels
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.frontends.publishing import network_has_egress
from plait.intent import IntentError, Stale
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model import fault_kinds
from plait.model.docker import DockerNetwork
from plait.model.entities import LiveHost, Network, Port
from plait.model.external import Publication
from plait.model.host_uplink import tunnel_ports
from plait.model.messages import Message
from plait.net.docker.containers import Container, ListedContainer
from plait.store import keys

_UNNAMED = Message("it did not get this host's gateway at its start", "restart it")
_CHOICE = (
    "run it on a host with an agent, or accept that by creating the network with '-o plait.gateway=docker'"
)
_FILTERED = Message("the gateway of a host without an agent would bypass its security groups", _CHOICE)
_ADMIN = Message("with NET_ADMIN it could reach other networks by this host's gateway", _CHOICE)
_PUBLISHED = Message(
    "the clients of its ports on other hosts need its default route", "publish with -p alone"
)


class GatewayBridge(Protocol):
    """The host's side, which `controller/docker/gateway_guard.py` describes. Methods raise OSError."""

    async def saved_container(self, sandbox: str) -> ListedContainer | None: ...

    async def guard_gateway(self, device: str, udp_ports: tuple[int, ...]) -> None: ...

    async def exempt_gateway(self, device: str) -> None: ...

    async def set_gateway_link(self, device: str, is_up: bool) -> bool: ...


class Egress(Enum):
    NONE = auto()
    HOST_UPLINK = auto()
    EXTERNAL = auto()


class Membership(NamedTuple):
    """A container in the Plait network `name`. `is_routed`: that network's router has static routes."""

    name: str
    docker: DockerNetwork
    egress: Egress
    is_filtered: bool = False
    is_enabled: bool = True
    is_routed: bool = False


def needs_gateway(memberships: Iterable[Membership]) -> bool:
    """Whether the host uplink is a container's only egress."""
    return {member.egress for member in memberships} - {Egress.NONE} == {Egress.HOST_UPLINK}


def obstacle(
    memberships: Sequence[Membership], label_names: Collection[str], *, has_net_admin: bool
) -> Message | None:
    """Return why a container that needs the gateway may not have it; None if it may."""
    if any(member.is_filtered for member in memberships):
        return _FILTERED
    if has_net_admin:
        return _ADMIN
    for member in memberships:
        if member.egress is Egress.NONE:
            continue
        if not member.is_enabled:
            return Message(f"network {member.name!r}, its router or the port is disabled", "enable it")
        if member.is_routed:
            return Message(
                f"this host's gateway would bypass the static routes of network {member.name!r}",
                "run it on a host with an agent",
            )
        if not (member.docker.allows_host_gateway or member.docker.has_docker_gateway):
            return Message(
                f"network {member.name!r} does not use this host as its gateway",
                "create it again in Docker, without plait.gateway and an address for -p",
            )
    if labels.PUBLISH in label_names:
        return _PUBLISHED
    return None


class HostGateway:
    """Decides which containers have the gateway. `on_doubt` is called with a container to inspect again."""

    def __init__(
        self,
        site: Site,
        bridge: GatewayBridge,
        networks: DockerNetworks,
        endpoints: DockerEndpoints,
        reconciler: ContainerReconciler,
    ) -> None:
        self.on_doubt: Callable[[str], None] = lambda id: None
        self.lacking: set[str] = set()
        """The containers whose missing gateway is reported."""
        self._site = site
        self._records = site.own.records
        self._bridge = bridge
        self._networks = networks
        self._endpoints = endpoints
        self._reconciler = reconciler
        self._at_start: dict[str, Message | None] = {}
        """The obstacle of each endpoint that has needed the gateway at its `Join`."""
        self._judged_by: dict[str, set[str]] = {}
        """The keys of the ports and networks of each running container."""
        self._devices: dict[str, str] = {}
        """The device by which the relay finds each container's link."""
        self._publications = keys.PUBLICATIONS
        """The prefix of the host uplink's published ports, once that is known."""
        self._guarded: tuple[int, ...] | None = None
        self._records.watchers.append(self._records_changed)
        site.engine.on_dirty(self._hosts_changed, "host")

    # -- a start

    async def starting(self, sandbox: str) -> list[ListedContainer] | None:
        """Return the container that joins a network, from Docker's files; None if they don't have it.

        Docker answers no request while it starts containers after a boot. Internal networks need the
        container, too, because a port that begins closed would keep it from getting the gateway.
        """
        try:
            saved = await self._bridge.saved_container(sandbox)
        except OSError:
            return None
        return None if saved is None else [saved]

    async def admits(
        self, docker: DockerNetwork, endpoint: str, port: Port, starting: Sequence[ListedContainer] | None
    ) -> bool:
        """Whether a joining endpoint leaves its gateway to Docker. Raises StoreError."""
        if docker.has_docker_gateway:
            await self._exempt(port)
            return True
        joining = await self._membership(docker, port)
        memberships, label_names = [joining], set[str]()
        for candidate in starting or ():
            memberships += await self._other_memberships(candidate, docker)
            label_names.update(candidate.labels or ())
        if joining.egress is not Egress.HOST_UPLINK or not needs_gateway(memberships):
            return False
        has_net_admin = any(candidate.host_config.has_net_admin for candidate in starting or ())
        reason = obstacle(memberships, label_names, has_net_admin=has_net_admin) if starting else _UNNAMED
        siblings = self._site.engine.view.members("ports of namespace", port.namespace or "").values()
        if starting and any(isinstance(sibling, Port) and sibling.groups for sibling in siblings):
            reason = _FILTERED  # An operator may have given groups to a running container.
        for candidate in starting or ():
            if reason is None and await self._is_published(port, candidate.labels or {}):
                reason = _PUBLISHED
        self._at_start[endpoint] = reason or await self._guard(port.device or "")
        return self._at_start[endpoint] is None

    def publishes(self, endpoint: str) -> bool:
        """Whether Docker publishes an endpoint's ports. Raises IntentError if neither side can."""
        if (reason := self._at_start.get(endpoint)) is not None:
            kind = Stale if reason is _UNNAMED else IntentError  # `RefusedStarts` repeats only the first.
            raise kind(f"the container can't publish ports, because {reason.problem}", reason.remedy)
        return endpoint in self._at_start

    def forget_endpoint(self, endpoint: str) -> None:
        self._at_start.pop(endpoint, None)

    async def _other_memberships(
        self, container: ListedContainer, joining: DockerNetwork
    ) -> list[Membership]:
        """Return a container's other networks, in which it may have no port yet."""
        workload = labels.workload_of(container.labels or {}, container.name)
        dockers = [docker for docker in await self._networks.all() if docker.id != joining.id]
        memberships = []
        for name, settings in container.networks.items():
            id = self._networks.names.get(name) or settings.network_id or name
            has_option = not set(labels.GROUPS).isdisjoint(settings.driver_opts or ())
            for docker in dockers:
                # A name that is not known yet may be that of any new network.
                if docker.id.startswith(id) or (id == name and not self._networks.name_of(docker.id)):
                    named = self._reconciler.facts(docker.project, docker.network).groups_naming(workload)
                    is_filtered = bool(
                        has_option or named or docker.groups or docker.id in self._networks.mislabelled
                    )
                    memberships.append((await self._membership(docker))._replace(is_filtered=is_filtered))
        return memberships

    # -- a running container

    async def follow(self, container: Container, *, has_foreign_egress: bool) -> bool:
        """Apply rule 3, and report missing egress. Return whether the container has the gateway now.

        Raises StoreError, OSError.
        """
        memberships, device, is_published = [], None, False
        judged_by = self._judged_by[container.id] = set()
        for joined in container.joined:
            docker = await self._networks.find(joined.network_id)
            port = await self._endpoints.port(joined.endpoint_id)
            if docker is None or port is None:
                continue
            judged_by |= {keys.bound(self._site.config.host, port.id), keys.network(port.network)}
            memberships.append(await self._membership(docker, port))
            is_published |= await self._is_published(port, container.labels)
            if docker.has_docker_gateway:
                await self._exempt(port)  # An earlier version may have started it.
            if docker.allows_host_gateway and not (joined.gateway or joined.gateway_v6):
                device = port.device
        if any(member.docker.has_docker_gateway for member in memberships):
            self.forget(container.id)  # Its owner has chosen the bridge, whatever the rules are.
            return False

        is_needed = needs_gateway(memberships)
        reason = obstacle(memberships, container.labels, has_net_admin=container.has_net_admin)
        has_gateway = False
        if device is not None:
            self._devices[container.id] = device
            if is_needed and reason is None:
                reason = await self._guard(device)
                if reason is not None:
                    self._reconciler.queue.begin(container.id, self._guard_again)
            has_gateway = await self._bridge.set_gateway_link(device, is_needed and reason is None)
        elif container.id in self._devices:  # It has lost that port.
            await self._bridge.set_gateway_link(self._devices[container.id], False)
        faults = (
            [fault_kinds.REPLIES_BY_GATEWAY(container=container.name)] if has_gateway and is_published else []
        )
        self.lacking.discard(container.id)
        if is_needed and not has_gateway and not has_foreign_egress:
            kind = fault_kinds.PORTS_WITHOUT_GATEWAY if container.publishes else fault_kinds.WITHOUT_GATEWAY
            self.lacking.add(container.id)
            reason = reason or (_PUBLISHED if is_published else _UNNAMED)
            faults.append(kind(container=container.name, reason=reason.problem, remedy=reason.remedy))
        self._site.engine.faults.set(f"gateway of {container.id}", *faults)
        return has_gateway

    def forget(self, id: str) -> None:
        """Drop a container that has ended."""
        self._judged_by.pop(id, None)
        self._devices.pop(id, None)
        self.lacking.discard(id)
        self._site.engine.faults.clear(f"gateway of {id}")

    def _records_changed(self, changed: Collection[str]) -> None:
        concerns_all = any(key.startswith((keys.ROUTERS, self._publications)) for key in changed)
        for id, judged_by in self._judged_by.items():
            if concerns_all or not judged_by.isdisjoint(changed):
                self.on_doubt(id)

    def _hosts_changed(self, _: object) -> None:
        if self._guarded is not None and self._guarded != tunnel_ports(self._site.engine.view.all(LiveHost)):
            for id in self._judged_by:
                self.on_doubt(id)

    async def _guard_again(self, id: str) -> bool:
        if id in self._devices:
            if await self._guard(self._devices[id]) is not None:
                return False
            self.on_doubt(id)
        return True

    # -- both

    async def _is_published(self, port: Port, own: Mapping[str, str]) -> bool:
        """Whether hosts with an agent publish a port, or the service in its container's `own` labels."""
        if (uplink := await find_host_uplink(self._records)) is None:
            return False
        self._publications = keys.publication_on_network.prefix(uplink.id)
        name = own.get(labels.SERVICE, "").partition(":")[0].strip().lower()
        services = self._records.values(keys.service_on_network.prefix(port.network))
        return any(
            publication.port == port.id
            or name in services.get(publication.service or "", b"").decode().split()
            for publication in self._records.find_all(Publication, self._publications)
        )

    async def _exempt(self, port: Port) -> None:
        with suppress(OSError):  # A relay before version 0.3 lacks the call, and guards no port.
            await self._bridge.exempt_gateway(port.device or "")

    async def _guard(self, device: str) -> Message | None:
        """Apply rule 4, and return the obstacle if that fails."""
        self._guarded = tunnel_ports(self._site.engine.view.all(LiveHost))
        try:
            await self._bridge.guard_gateway(device, self._guarded)
        except OSError as error:
            remedy = "upgrade Plait there, and check that 'nft list tables' works"
            return Message(f"its host can't guard the tunnels ({error})", remedy)
        return None

    async def _membership(self, docker: DockerNetwork, port: Port | None = None) -> Membership:
        network = self._records.find(Network, keys.network(docker.network))
        is_filtered = port is not None and bool(port.groups)
        if network is None or not await network_has_egress(self._site, docker.project, network.id):
            return Membership("", docker, Egress.NONE, is_filtered)
        uplink = await find_host_uplink(self._records)
        for router in await routers_on(self._records, network.id):
            if uplink is not None and router.gateway is not None and router.gateway.network == uplink.id:
                is_enabled = network.enabled and router.enabled and (port is None or port.enabled)
                return Membership(
                    network.name, docker, Egress.HOST_UPLINK, is_filtered, is_enabled, bool(router.routes)
                )
        return Membership(network.name, docker, Egress.EXTERNAL, is_filtered)
