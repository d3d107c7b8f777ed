"""The state that is in force on this host and in the cluster."""

import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from plait.agent.api.calls import CallFailed, call
from plait.agent.options.services import ImageLabels
from plait.docker.adoption.records import RESERVATION, Adoption, HostState
from plait.docker.containers.image_facts import read_image
from plait.frontends.engines.identity import Labels, relevant
from plait.frontends.engines.labels import workload_of
from plait.intent.lookup import listing
from plait.intent.lookup.additions import read_additions
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.model.checks import Invalid
from plait.model.engines.docker import BRIDGE, DockerNetwork, NetworkDefinition
from plait.model.entities import EngineSettings, Network, Port, Subnet
from plait.model.messages import Message
from plait.model.routing.host_uplink import DEVICE
from plait.net.devices import inventory, links, namespaces
from plait.net.devices.inventory import Inventory
from plait.net.devices.namespaces import NamespaceUnusable, output
from plait.net.docker import dockerd
from plait.net.docker.containers import Container
from plait.net.docker.engine import TROUBLE, DockerEngine, in_full
from plait.net.docker.networks import PresentNetwork
from plait.net.docker.selection import agents_engine
from plait.net.docker.settings import settings_of
from plait.net.host_uplink import link
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import read_below

_TIMEOUT_S = 600.0
"""The agent answers once it has finished the network that it is replacing."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The networks with these `names`, or those of a Compose `project`, or else all."""

    names: tuple[str, ...] = ()
    project: str | None = None
    excepted: tuple[str, ...] = ()

    def among(self, projects: Mapping[str, Collection[str]], lack: str) -> list[str]:
        """Return the selected names. `projects`: the Compose projects of each network. Raises Invalid."""

        def choice(names: Collection[str]) -> str:
            return f"choose from {', '.join(sorted(names))}" if names else "see 'docker network ls'"

        for name in (*self.names, *self.excepted):
            if name not in projects:
                raise Invalid(f"{lack} {name!r}", choice(projects))
        known = {project for users in projects.values() for project in users} - {""}
        if self.project is not None and self.project not in known:
            raise Invalid(f"{lack} of a project {self.project!r}", choice(known))
        names = self.names or [name for name in projects if self.project in (None, *projects[name])]
        return sorted(set(names).difference(self.excepted))


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """This host. `routes`: those of other devices than Docker's bridges and Plait's.

    Of Docker: `version`, major and minor; `defaults`, the settings of a new bridge; `ranges`, its
    `default-address-pools`; `has_proxy`, its `userland-proxy`; `direct_routing`, the settings that allow it.
    `filtered`, `shared`: see `HostState`.

    `images`: their labels by id, or None unless the agent refuses the labels of images. `in_files`: the
    labels that Compose files set, by project and service.
    """

    host: str
    networks: Mapping[str, PresentNetwork]
    containers: Sequence[Container] = ()
    adoptions: Mapping[str, Adoption] = field(default_factory=dict)
    routes: Sequence[links.Reached] = ()
    version: tuple[int, int] = (0, 0)
    defaults: NetworkDefinition = field(default_factory=lambda: NetworkDefinition(name=""))
    ranges: Sequence[str] = ()
    has_proxy: bool = True
    direct_routing: Sequence[str] = ()
    filtered: Collection[str] = ()
    shared: Collection[str] = ()
    images: Mapping[str, Labels] | None = None
    in_files: Mapping[str, Mapping[str, Labels]] = field(default_factory=dict)

    def members(self, network: str) -> list[Container]:
        return [container for container in self.containers if network in container.networks]

    def reconnected(self, wanted: NetworkDefinition) -> list[Container]:
        """Return the containers that get a new interface if their network is to be this one."""
        present = self.networks.get(wanted.name)
        if present is None or present.definition == wanted:
            return []
        return [container for container in self.containers if container.has_endpoint(wanted.name)]

    def in_namespace_of(self, owner: Container) -> list[Container]:
        """Return a container, and the running ones that share its network namespace."""
        sharing = [owner]
        for known in sharing:
            for guest in self.containers:
                if guest.owner and guest.has_process and guest not in sharing:
                    sharing += (
                        [guest] if guest.owner == known.name or known.id.startswith(guest.owner) else []
                    )
        return sharing

    def projects(self, network: str) -> set[str]:
        """Return the Compose projects that have created a network, or have containers in it."""
        adoption = self.adoptions.get(network)
        bridge = self.networks[network].definition if adoption is None else adoption.bridge
        workloads = (workload_of(container.labels) for container in self.members(network))
        return {bridge.compose_project, *map(_project_of, workloads)}


@dataclass(frozen=True, slots=True)
class Kernel:
    """The network namespaces of the `host` and of `containers` (by id). `internet_devices`: by IP version."""

    host: Inventory = field(default_factory=Inventory)
    containers: Mapping[str, Inventory] = field(default_factory=dict)
    internet_devices: Mapping[int, str] = field(default_factory=dict)

    @property
    def failures(self) -> list[str]:
        return [failure for read in (self.host, *self.containers.values()) for failure in read.failures]


@dataclass(frozen=True, slots=True)
class ClusterNetwork:
    """A network in Plait. `ties`: the routes and peerings for which it outlasts its Docker networks.

    These and its `ports` are known only if it has Docker networks, or was asked for.
    """

    network: Network
    subnets: Sequence[Subnet]
    dockers: Sequence[DockerNetwork] = ()
    ports: Sequence[Port] = ()
    ties: Sequence[str] = ()

    @property
    def hosts(self) -> set[str]:
        return {docker.host for docker in self.dockers} | {port.host for port in self.ports if port.host}

    @property
    def bridges(self) -> dict[str, NetworkDefinition]:
        """The bridges that it replaces, by host."""
        return {docker.host: docker.bridge for docker in self.dockers if docker.bridge is not None}

    @property
    def projects(self) -> set[str]:
        """The Compose projects that have created it, or have containers in it."""
        creators = {bridge.compose_project for bridge in self.bridges.values()}
        return (creators | {_project_of(port.workload) for port in self.ports}) - {""}

    def hosts_of(self, project: str) -> set[str]:
        """Return the hosts on which a Compose project has created it, or has containers in it."""
        creators = {host for host, bridge in self.bridges.items() if bridge.compose_project == project}
        return creators | {p.host for p in self.ports if p.host and _project_of(p.workload) == project}


@dataclass(frozen=True, slots=True)
class Cluster:
    """`networks`: by id. `groups`: the project and name of each security group. `addresses`: the hosts'."""

    networks: Mapping[str, ClusterNetwork] = field(default_factory=dict)
    groups: Collection[tuple[str, str]] = ()
    addresses: Sequence[str] = ()
    has_host_uplink: bool = True

    def named(self, project: str, name: str) -> ClusterNetwork | None:
        networks = self.networks.values()
        return next((n for n in networks if (n.network.project, n.network.name) == (project, name)), None)


async def ask_agent(socket: str, name: str, **arguments: object) -> object:
    """Return the answer to a call. Raises Invalid."""
    try:
        return await call(socket, name, timeout_s=_TIMEOUT_S, **arguments)
    except CallFailed as error:
        if not str(error).startswith("unknown call"):
            raise Invalid(Message.quoting(error)) from None
    raise Invalid(
        "this host's agent adopts no networks", "run 'plait docker setup', or restart it after an upgrade"
    )


async def host_state(socket: str) -> HostState:
    return msgspec.convert(await ask_agent(socket, "adopted"), HostState)


async def read_server(socket: str, *, with_defaults: bool = False) -> Server:
    state = await host_state(socket)
    engine, defaults = await agents_engine(state.engine), NetworkDefinition(name="")
    try:
        info, networks, containers = (
            await engine.info(),
            await engine.networks_by_name(),
            await engine.inspect(),
        )
        images = await _read_images(state, engine, containers)
        if with_defaults:
            defaults = await engine.default_bridge(f"plait-trial-{secrets.token_hex(4)}")
    except TROUBLE as error:
        raise Invalid(f"Docker does not answer at {state.engine} ({in_full(error)})", "start it") from None
    networks.pop(RESERVATION, None)
    bridges = {network.device for network in networks.values() if network.definition.driver == BRIDGE}
    return Server(
        host=state.host,
        networks=networks,
        containers=containers,
        adoptions=state.adoptions,
        filtered=state.filtered,
        shared=state.shared,
        images=images,
        in_files={project: moved.labels for project, moved in state.moved.items()},
        routes=[route for route in links.in_any_table() if route.device not in (*bridges, DEVICE)],
        version=info.version,
        defaults=defaults,
        ranges=[pool.base for pool in info.default_address_pools or ()],
        has_proxy=_has_proxy(bridges),
        direct_routing=settings_of(dockerd.of_host()).direct_routing,
    )


async def _read_images(
    state: HostState, engine: DockerEngine, containers: Iterable[Container]
) -> dict[str, Labels] | None:
    if state.image_labels != ImageLabels.REFUSE:
        return None
    images: dict[str, Labels] = dict(state.images)
    for container in containers:
        if container.image not in images and relevant(container.labels):
            images[container.image] = (await read_image(engine, container)).labels or {}
    return images


def read_kernel(containers: Iterable[Container]) -> Kernel:
    """Read the namespaces of the host, and of these running containers. Blocks."""
    daemon = dockerd.of_host() or dockerd.ABSENT

    def inside(container: Container) -> Inventory:
        try:
            read = namespaces.inside(daemon.path_of(container.network_settings.sandbox_key), inventory.read)
        except OSError as error:
            read = Inventory(failures=[f"container {container.name!r}: {error}"])
        # A container that has ended meanwhile, as in a loop of crashes, has nothing to lose.
        has_ended = daemon.is_alive and not daemon.path_of(f"/proc/{container.state.pid}").exists()
        return Inventory() if has_ended else read

    by_id = {container.id: container for container in containers}
    with ThreadPoolExecutor() as pool:
        inventories = dict(zip(by_id, pool.map(inside, by_id.values()), strict=True))
    return Kernel(inventory.read(), inventories, link.internet_devices())


async def read_cluster(store: Store, names: Collection[str] = ()) -> Cluster:
    """Read the cluster, with the ports of Docker's networks and of those with these `names`."""
    dockers, subnets = await read_below(store, DockerNetwork, keys.DOCKER), await listing.subnets(store, None)
    networks = {}
    for network in await listing.networks(store, None):
        docked = [docker for docker in dockers if docker.network == network.id]
        is_relevant = docked or network.name in names
        ports = await read_below(store, Port, keys.port.prefix(network.id)) if is_relevant else []
        ports = [port for port in ports if not port.is_auxiliary]
        own = [subnet for subnet in subnets if subnet.network == network.id]
        ties = (await read_additions(store, network, EngineSettings())).ties if is_relevant else []
        networks[network.id] = ClusterNetwork(network, own, docked, ports, ties)
    groups = {(group.project, group.name) for group in await listing.groups(store, None)}
    hosts = await screened.live_hosts(store)
    addresses = [address for host in hosts for address in (host.vtep, *host.addresses)]
    return Cluster(networks, groups, addresses, await find_host_uplink(store) is not None)


def _project_of(workload: str | None) -> str:
    return (workload or "").rpartition("/")[0]


def _has_proxy(bridges: Collection[str]) -> bool:
    """Whether Docker leaves loopback to its proxy. Its rule is current, but a bridge's setting may be old."""
    with suppress(NamespaceUnusable):
        for rule in output("iptables", "-w", "-t", "nat", "-S", "OUTPUT").splitlines():
            if rule.endswith("-j DOCKER"):
                return "! -d 127.0.0.0/8" in rule
    return not bridges or not all(map(_routes_loopback, bridges)) or _routes_loopback("default")


def _routes_loopback(device: str) -> bool:
    """Docker sets this on its bridges if it has no proxy. Source: moby, `setupLoopbackAddressesRouting`."""
    with suppress(OSError):
        return Path(f"/proc/sys/net/ipv4/conf/{device}/route_localnet").read_text().strip() == "1"
    return False
