"""Turns an inspected container of Docker's into the record that all engines share."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.docker.containers.without_uplink import ContainersWithoutUplink
from plait.docker.driver.endpoints import DockerEndpoints
from plait.docker.driver.networks import DockerNetworks
from plait.docker.driver.protocol import NAME_REMEDY, may_lose_name
from plait.docker.swarm.catalog import Catalogs
from plait.frontends.engines import labels
from plait.frontends.engines.containers import Container, ContainerEndpoint, Member, identified_member
from plait.frontends.engines.identity import Identity
from plait.frontends.engines.labels import ContainerSettings
from plait.frontends.engines.reconciler import ContainerReconciler
from plait.frontends.publishing import has_router_egress
from plait.intent.services.service_spec import MAX_PORTS, parse_port
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines import traefik
from plait.model.engines.docker import GATEWAY_BRIDGE, DockerNetwork
from plait.model.entities import Port
from plait.model.health.fault_kinds import NO_DEFAULT_ROUTE
from plait.model.health.faults import Fault
from plait.model.messages import Message
from plait.model.routing.topology import span
from plait.model.services import Readiness
from plait.net.docker.containers import Container as Inspected
from plait.net.docker.containers import EndpointSettings
from plait.net.docker.engine import DockerEngine


def member_of(
    container: Inspected, identity: Identity, of_service: Mapping[str, str], readiness: Readiness
) -> Member:
    """Return a container or a guest with its labels, and with those of its swarm's service."""
    member = identified_member(container.name, identity, of_service)
    if traefik.is_enabled(own := container.labels):
        exposed, is_proxy = container.exposed_tcp_ports, labels.TRAEFIK in own
        others = sorted(label for label in own.items() if not traefik.is_traefiks(label[0]))
        member = replace(
            member,
            traefik=traefik.TraefikLabels.of(member.name, own, exposed, is_proxy=is_proxy),
            other_labels=tuple(others),
        )
    if labels.TRAEFIK in own:
        version = traefik.version_in(own[labels.TRAEFIK].partition(":")[2], container.config.image, own)
        member = replace(member, traefik_version=version)
    swarm_service, unlisted_ports = _swarm_service(container)
    return replace(
        member,
        id=container.id,
        settings=replace(member.settings, exposed=container.exposed_tcp_ports),
        readiness=readiness if container.state.running else None,
        swarm_service=swarm_service,
        unlisted_ports=unlisted_ports,
        is_one_off=container.is_one_off,
    )


def _swarm_service(task: Inspected) -> tuple[ContainerSettings | None, int]:
    """Return a task's service, or None for another container, and the number of ports that it can't list.

    The service has all ports, but lists the exposed ones, for SRV records and `plait publish`.
    """
    if labels.SWARM_SERVICE not in task.labels:
        return None, 0
    ports, exposed = [], sorted(task.config.exposed_ports or ())
    # Hosts of all versions must choose the same ports, because the service gets those of all its tasks.
    for port in exposed[:MAX_PORTS]:
        with suppress(Invalid):
            ports.append(parse_port(port))
    service = ContainerSettings(service=task.labels[labels.SWARM_SERVICE], ports=tuple(ports))
    return service, len(exposed[MAX_PORTS:])


@dataclass(frozen=True, slots=True)
class Describer:
    """Describes containers by what the plugin knows of their networks and endpoints."""

    site: Site
    networks: DockerNetworks
    endpoints: DockerEndpoints
    engine: DockerEngine
    reconciler: ContainerReconciler
    catalogs: Catalogs
    without_uplink: ContainersWithoutUplink | None

    async def describe(
        self, container: Inspected, members: Sequence[Member], losses: Collection[str]
    ) -> tuple[Container, list[Fault | str]]:
        """Return a running container's record, and the problems that only Docker's containers can have.

        `losses`: the networks that Docker has taken from it at a refused start.
        """
        routed: list[ContainerEndpoint] = []
        others: list[ContainerEndpoint] = []
        ports: list[tuple[DockerNetwork, Port]] = []
        problems: list[Fault | str] = []
        foreign: dict[str, bool] = {}
        """The other drivers' networks by name, and whether each has egress."""
        names = {joined.endpoint_id: name for name, joined in container.networks.items()}
        with_gateway = await self._with_gateway(container)
        for joined in container.joined:
            docker = await self.networks.find(joined.network_id)
            port = await self.endpoints.port(joined.endpoint_id)
            if docker is None:
                foreign[names[joined.endpoint_id]] = joined in with_gateway
            elif docker.has_docker_gateway and not with_gateway:
                foreign[GATEWAY_BRIDGE] = True  # An inspection does not show it.
            if docker is not None and port is not None:
                ports.append((docker, port))
                problems += await self._name_problems(joined.interface_name, port)
                for address in (joined.ipam.link_local or ()) if joined.ipam else ():
                    if not any(span(pair.prefix).covers(span(address)) for pair in port.address_pairs):
                        remedy = "leave out --link-local-ip, and use its address in the subnet"
                        problems.append(Message(f"is not reached at {address}", remedy))
                has_egress = await has_router_egress(
                    self.site, docker.project, docker.network, docker.external
                )
                (routed if has_egress and not docker.has_docker_gateway else others).append(
                    self._endpoint(container, members[0], joined, docker, port)
                )
                if (label := self.networks.ignored_labels.get(docker.id)) is not None:
                    remedy = f"create the network with '--opt {label}=...' instead"
                    problems.append(Message(f"is in a network whose label {label!r} has no effect", remedy))
            elif (
                reason := self.endpoints.loss_of(joined.endpoint_id, is_ours=docker is not None)
            ) is not None:
                problems.append(Message(f"runs without its port, because {reason}", "restart it"))
        endpoints = (*routed, *others)
        is_reported = self.without_uplink is not None and await self.without_uplink.follow(
            container, ports, has_foreign_egress=any(foreign.values())
        )
        if endpoints and len(endpoints) == len(container.joined) and not foreign and not is_reported:
            problems += _route_problems(container, has_egress=bool(routed))
        egress = names[with_gateway[0].endpoint_id] if with_gateway else GATEWAY_BRIDGE
        if endpoints and egress in foreign and any(member.settings.published for member in members):
            problems.append(
                Message(f"answers the clients of {labels.PUBLISH} by {egress!r}, in vain", "publish with -p")
            )
        for lost in sorted(filter(None, {*losses, container.lost_network})):
            if await self.networks.find(self.networks.names.get(lost, lost)):
                remedy = f"'docker network connect {lost} {container.name}' adds it again"
                problems.append(Message("has lost its network", remedy))
        workload = labels.workload_of(container.labels, container.name)
        record = Container(
            id=container.id,
            members=tuple(members),
            endpoints=endpoints,
            workload=workload,
            foreign_networks=tuple(sorted(foreign)),
            has_foreign_egress=any(foreign.values()),
            gateways=tuple(joined.endpoint_id for joined in with_gateway),
        )
        return record, problems

    async def _name_problems(self, wanted: str, port: Port) -> list[str]:
        """Return a problem if a port's interface in its container lacks the `wanted` name."""
        if not wanted or port.device is None:
            return []
        try:
            name = await self.site.links.peer_name(port.device)
        except NotImplementedError:
            problem = Message(f"may lack the interface name {wanted!r}", "upgrade its host's relay")
            return [problem] if may_lose_name(wanted, ()) else []
        if name in (None, wanted):
            return []
        remedy = f"{NAME_REMEDY}, and start it again"
        return [Message(f"has the interface name {name!r} in place of {wanted!r}", remedy)]

    async def _with_gateway(self, container: Inspected) -> list[EndpointSettings]:
        """Return the endpoints with a gateway. That of an internal bridge (Docker 20.10) does not count."""
        with_gateway = [joined for joined in container.joined if joined.gateway or joined.gateway_v6]
        foreign = {
            joined.network_id
            for joined in with_gateway
            if await self.networks.find(joined.network_id) is None
        }
        if not foreign or await self.is_outside(container):
            return with_gateway
        internal = foreign.intersection(
            network.id for network in await self.engine.networks() if network.internal
        )
        return [joined for joined in with_gateway if joined.network_id not in internal]

    async def is_outside(self, container: Inspected) -> bool:
        """Whether a container has networks, but none of Plait's."""
        ours = [await self.networks.find(joined.network_id) for joined in container.joined]
        return bool(ours) and not any(ours) and container.host_config.network_mode != "none"

    def _endpoint(
        self,
        container: Inspected,
        member: Member,
        joined: EndpointSettings,
        docker: DockerNetwork,
        port: Port,
    ) -> ContainerEndpoint:
        label = self.networks.mislabelled.get(docker.id)
        remedy = "create the network with '--opt plait.groups=...' instead"
        groups = {*docker.groups, *self.endpoints.groups_of(joined.endpoint_id)}
        if (record := self.reconciler.record(container.id)) is not None:  # It may be an earlier agent's.
            groups.update(*(known.options.groups for known in record.endpoints if known.port == port.id))
        # The port has these groups from its start. An operator may have taken it out of one since.
        groups.intersection_update(port.groups)
        is_ready = member.readiness is Readiness.READY
        of_service = self.catalogs.task_names(container.labels, docker.id) if is_ready else ()
        return ContainerEndpoint(
            port=port.id,
            project=docker.project,
            network=docker.network,
            engine_network=docker.id,
            engine_name=next(name for name, at in container.networks.items() if at is joined),
            names=tuple(_dns_names(container, joined, of_service)),
            options=ContainerSettings(groups=tuple(sorted(groups))),
            external=docker.external,
            unknown_filter=f"Docker keeps label {label!r} of its network to itself: {remedy}"
            if label
            else "",
        )


def is_labelled(identity: Identity) -> bool:
    """Whether a container has labels that the agent reads, or refuses."""
    names = (*identity.labels, *(given.label for given in identity.of_image))
    return (
        any(map(labels.is_for_agent, names))
        or traefik.is_enabled(identity.labels)
        or bool(identity.of_routes)
    )


def lacks_default_route(container: Inspected) -> bool:
    return not any(joined.gateway or joined.gateway_v6 for joined in container.joined)


def _route_problems(container: Inspected, *, has_egress: bool) -> Iterator[Fault | str]:
    """Yield what the plugin could not know or refuse at the start of a container in Plait's networks."""
    if container.publishes and not has_egress:
        yield "has no published port: none of its networks has egress"
    # If the plugin could not tell which container was starting, it has left the default route to another
    # network. That matters once this network has egress.
    if has_egress and lacks_default_route(container):
        yield NO_DEFAULT_ROUTE(container=container.name)


def _dns_names(container: Inspected, joined: EndpointSettings, of_service: Sequence[str]) -> Iterator[str]:
    """Return the container's names in a network, without those that no program can look up."""
    names = container.name, *(joined.aliases or ()), *(joined.dns_names or ()), *of_service
    return filter(checks.is_alias, dict.fromkeys(names))
