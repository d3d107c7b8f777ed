"""Tells the resolver what Docker's own resolver knows of each container: names, networks and DNS servers.

On a host without an agent, Docker answers first, and passes unknown names to the container's servers. It asks
the next one after REFUSED or SERVFAIL, and takes NXDOMAIN as final. With the option `ndots` it passes on no
name without a dot. Source: moby 20.10 to 29, libnetwork/resolver.go.
"""

from collections.abc import Collection, Iterable, Sequence

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.driver.networks import DockerNetworks
from plait.frontends.endpoint_config import resolvers_in
from plait.model.engines.container_dns import ContainerDns, JoinedNetwork, Upstream
from plait.model.entities import Endpoint, OtherNames, Port
from plait.model.health.fault_kinds import NO_REMOTE_NAMES
from plait.model.health.faults import Fault
from plait.model.networks.host_address import any_resolver
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Key
from plait.net.docker import dockerd
from plait.net.docker.containers import Container, EndpointSettings
from plait.net.docker.engine import DockerEngine
from plait.net.docker.networks import ListedNetwork
from plait.net.host_uplink import docker_dns
from plait.net.ip import host_dns

COMPONENT = "container names"
_DEFAULT_BRIDGE = "bridge"
"""Docker resolves no names in this network."""
_FORWARDS_FROM_HOST = 28
"""From this version on, Docker asks all of the host's servers from the host's namespace (`HostLoopback`)."""


def forwards_inside(version: int, of_host: Sequence[str], chosen: Collection[str]) -> bool:
    """Whether Docker asks the host's servers from a container's namespace, and is to go on doing so.

    `chosen`: the option `dns_upstreams`, which replaces them if it names others.
    """
    if version >= _FORWARDS_FROM_HOST or not set(chosen) <= set(of_host):
        return False
    # The host uplink blocks link-local addresses, where some clouds have their servers.
    return any(":" not in server and not server.startswith(("127.", "169.254.")) for server in of_host)


class DnsServers:
    """Keeps a `ContainerDns` in the view for each running container, also outside Plait's networks."""

    def __init__(self, site: Site, networks: DockerNetworks, engine: DockerEngine) -> None:
        self._site = site
        self._networks = networks
        self._engine = engine
        self._listed: dict[str, ListedNetwork] = {}
        self._problems: dict[str, Fault] = {}
        """By port id: why its container would not find the names of other hosts."""
        self._version: int | None = None
        self._daemon: dockerd.Dockerd | None = None
        self._administered: set[str] = set()
        """The containers that have had a sidecar with NET_ADMIN, whose rules outlast it."""
        self._reported: list[Fault] = []
        site.engine.on_dirty(self._view_changed)

    def keep(self, running: Collection[str]) -> None:
        """Forget all containers but these (ids), because Docker may have restarted."""
        self._version = None
        self._administered.intersection_update(running)
        of_docker = (known.id for known in self._site.engine.view.all(ContainerDns) if not known.servers)
        ended = [id for id in of_docker if id not in running]
        self._site.engine.change(Change(ContainerDns, id, None) for id in ended)

    async def note(self, id: str, container: Container | None) -> None:
        """Note the inspection of any container. Raises as `DockerEngine`, and StoreError."""
        record = None
        if container is not None and container.joined:
            networks = await self._searched_networks(container)
            upstream = self._upstream(container, (joined.network for joined in networks))
            namespace = container.network_settings.sandbox_key
            is_in_plait = any(joined.network for joined in networks)
            is_inside = is_in_plait and await self._forwards_inside()
            has_net_admin = container.host_config.has_net_admin or id in self._administered
            record = ContainerDns(
                id,
                namespace,
                networks,
                upstream,
                has_net_admin,
                is_inside and upstream is None,
                has_ndots=all(joined.is_internal for joined in networks) and self._has_ndots(container),
                dockerd=self._daemon.process.name if is_in_plait and self._daemon else "",
            )
        elif container is None:
            self._administered.discard(id)
        if record != self._site.engine.view.get(ContainerDns, id):
            self._site.engine.change([Change(ContainerDns, id, record)])

    def note_admin_of(self, id: str) -> None:
        """Note that a sidecar with NET_ADMIN shares a container's namespace."""
        self._administered.add(id)
        if (record := self._site.engine.view.get(ContainerDns, id)) and not record.has_net_admin:
            self._site.engine.change([Change(ContainerDns, id, replace(record, has_net_admin=True))])

    async def _forwards_inside(self) -> bool:
        if self._version is None and self._site.has_agent:
            self._daemon = dockerd.of_host()
            self._version = 0 if self._daemon is None else (await self._engine.info()).version[0]
        if self._daemon is None or docker_dns.upstream_of(self._daemon) is not Upstream.HOST:
            return False
        of_host, _ = host_dns.of_host(self._daemon.path_of("/"))
        return forwards_inside(self._version or 0, of_host, self._site.config.dns_upstreams)

    def _has_ndots(self, container: Container) -> bool:
        options: Sequence[str] = container.host_config.dns_options or ()
        if not options and (daemon := self._daemon) is not None:
            options = daemon.values("--dns-opt") or docker_dns.default_setting("options", daemon.path_of("/"))
        return any(option.startswith("ndots:") for option in options)

    async def _searched_networks(self, container: Container) -> tuple[JoinedNetwork, ...]:
        """Return a container's networks in the order that bridges would have: moby, `Endpoint.Less`."""
        if any(endpoint.network_id not in self._listed for endpoint in container.joined):
            self._listed = {network.id: network for network in await self._engine.networks()}
        ranked = {}
        for endpoint in container.joined:
            if (listed := self._listed.get(endpoint.network_id)) is None:
                continue
            ours = await self._networks.find(listed.id)
            joined = _joined(container, endpoint, listed, "" if ours is None else ours.network)
            has_gateway = endpoint.gateway or endpoint.gateway_v6 or (ours and ours.has_docker_gateway)
            gateways = len(joined.ips) if has_gateway and not listed.internal else 0
            ranked[not joined.is_of_swarm, -endpoint.gw_priority, listed.internal, -gateways, listed.name] = (
                joined
            )
        return tuple(ranked[rank] for rank in sorted(ranked))

    def _upstream(self, container: Container, networks: Iterable[str]) -> Upstream | None:
        if not (servers := container.host_config.dns):
            return None
        resolvers = resolvers_in(Lens(self._site.engine.view), networks)
        return Upstream.PLAIT if resolvers.issuperset(servers) else Upstream.OWN

    def other_names(self, container: Container, networks: Iterable[str]) -> OtherNames:
        """Return how the resolver answers a container in these networks (ids) for names outside Plait."""
        return (
            OtherNames.REFUSE if self._upstream(container, networks) is Upstream.OWN else OtherNames.FORWARD
        )

    async def follow(self, container: Container, ports: Sequence[Port]) -> None:
        """Prepare a container's ports for the queries that Docker passes on. Raises NotFound, StoreError."""
        wanted = self.other_names(container, (port.network for port in ports))
        reason = (
            ""
            if self._site.has_agent
            else _loopback_problem(container, ports) or self._ndots_problem(container)
        )
        for port in ports:
            if (
                port.other_names is not wanted
            ):  # It is written with the port's names, unless these are refused.
                await self._site.own.intent(port.project).ports.set(port.id, other_names=wanted)
            if reason and self._site.config.dns:
                self._problems[port.id] = NO_REMOTE_NAMES(container=container.name, reason=reason)
            else:
                self._problems.pop(port.id, None)
        self._report()

    def _ndots_problem(self, container: Container) -> str:
        zone, config = self._site.config.dns_zone, container.host_config
        has_ndots = any(option.startswith("ndots:") for option in config.dns_options or ())
        if zone in (config.dns_search or ()) or not has_ndots:
            return ""
        return f"because of its option ndots: start it with '--dns-search {zone}' (Compose's dns_search)"

    def _view_changed(self, dirty: set[Key]) -> None:
        if not self._problems:
            return
        view = self._site.engine.view
        for key in dirty:
            if key.kind == "port" and view.get(Port, key.id) is None:
                self._problems.pop(key.id, None)
        self._report()

    def _report(self) -> None:
        problems = (problem for port, problem in self._problems.items() if self._has_other_hosts(port))
        if (faults := list(dict.fromkeys(problems))) != self._reported:
            self._reported = faults
            self._site.engine.faults.set_component(COMPONENT, faults)

    def _has_other_hosts(self, id: str) -> bool:
        """Whether the network of a port has endpoints on other hosts."""
        view = self._site.engine.view
        port = view.get(Port, id)
        members = () if port is None else view.members("endpoints", port.network).values()
        return any(isinstance(endpoint, Endpoint) and endpoint.host != view.host for endpoint in members)


def _joined(
    container: Container, endpoint: EndpointSettings, listed: ListedNetwork, network: str
) -> JoinedNetwork:
    names = container.name, *(endpoint.aliases or ()), *(endpoint.dns_names or ())
    # A link is CONTAINER, CONTAINER:ALIAS or /CONTAINER:/CLIENT/ALIAS.
    links = ([part.rpartition("/")[2] for part in link.lower().split(":")] for link in endpoint.links or ())
    return JoinedNetwork(
        id=listed.id,
        name=listed.name,
        network=network,
        names=() if listed.name == _DEFAULT_BRIDGE else tuple(dict.fromkeys(map(str.lower, names))),
        ips=tuple(filter(None, (endpoint.address, endpoint.address_v6))),
        links=tuple((parts[-1], parts[0]) for parts in links),
        is_internal=listed.internal,
        is_of_swarm=listed.scope == "swarm",
    )


def _loopback_problem(container: Container, ports: Sequence[Port]) -> str:
    """Return the problem of a container whose queries pass no port."""
    if not (servers := container.host_config.dns) or not servers[0].startswith(("127.", "::1")):
        return ""
    has_v4 = any(":" not in address for port in ports for address in port.ips)
    ours, first = any_resolver(version=4 if has_v4 else 6), servers[0]
    return f"because it asks {first} first: start it with '--dns {ours} --dns {first}' (Compose's dns)"
