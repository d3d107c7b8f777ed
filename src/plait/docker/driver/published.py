"""`docker run -p`: ports of this host that are forwarded to a container, with the client's address kept.

Docker names them when a network becomes the container's egress, and revokes them when another one does.

Rule 1: since Docker 28, one endpoint may be the gateway for IPv4 and another for IPv6. Docker names the ports
to both, and each publishes them for its IP version.
Rule 2: Docker may leave a call out, as version 29 does after a restart with `live-restore`. So the ports are
published when a container's gateways have changed. Otherwise an operator may have unpublished them, and
missing ones are only reported. Source: moby, libnetwork/endpoint.go and drivers/remote/driver.go.
"""

import random
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from plait.agent.frontend import Site
from plait.docker.driver.endpoints import DockerEndpoints
from plait.docker.driver.networks import DockerNetworks
from plait.docker.driver.protocol import PortBinding
from plait.frontends.attachments import Attachments
from plait.frontends.engines.containers import Container
from plait.frontends.publishing import external_of, has_router_egress, outside_of, publish_here
from plait.intent import IntentError, Taken
from plait.intent.external.publishing import PortNumber, merged
from plait.intent.lookup.names import describe_port
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.intent.lookup.uses import uses_of
from plait.intent.services.declarations import is_declared
from plait.model.checks import Invalid
from plait.model.docker import DockerNetwork
from plait.model.entities import Port
from plait.model.external import FIRST_SHARED_PORT, Publication
from plait.model.host_uplink import listen_addresses, version_of
from plait.model.messages import Message
from plait.model.policy import Protocol
from plait.net.docker.containers import Container as Inspected
from plait.store import keys

_PROTOCOLS = {6: Protocol.TCP, 17: Protocol.UDP, 132: Protocol.SCTP}
_NUMBERS = {protocol.name.lower(): number for number, protocol in _PROTOCOLS.items()}
_FIRST_FREE = 20000
"""Where numbers begin that are chosen; they end below those that connections from inside leave with."""
_TRIES = 100


class PublishedPorts:
    """The ports that this host's containers publish by `-p`."""

    def __init__(
        self, site: Site, attachments: Attachments, networks: DockerNetworks, endpoints: DockerEndpoints
    ) -> None:
        self._site = site
        self._unconfirmed = attachments.unconfirmed
        self._networks = networks
        self._endpoints = endpoints

    async def publish(self, docker: DockerNetwork, port: Port, bindings: Sequence[PortBinding]) -> None:
        """Publish `bindings`, and nothing else, for a port. Raises IntentError, Invalid, StoreError."""
        await unpublish(self._site, port)
        outside = await outside_of(self._site, docker.project, docker.network, docker.external)
        wanted = [_candidate_ports(docker, binding) for binding in bindings]
        if (version := await self._take_version(port)) is not None:
            wanted = [_of_version(numbers, version) for numbers in wanted]
        exact = [numbers[0] for numbers in wanted if len(numbers) == 1]
        try:
            await self._publish(port, exact, outside)
        except Taken:
            external = docker.external or await external_of(self._site, docker.project, docker.network)
            for number in exact:  # That refusal has the remedy for Docker's users.
                await _refuse_published(self._site, external or "", number)
            raise
        for numbers in wanted:
            if len(numbers) > 1:
                await self._publish_one(port, numbers, outside)

    async def follow(
        self, container: Inspected, record: Container, former: Container | None, inspected_at: float
    ) -> list[str]:
        """Compare the ports that a container asks for with those in force, and return the problems."""
        gateway = next((end for end in container.joined if (end.endpoint_id,) == record.gateways[:1]), None)
        if gateway is None or not (bindings := _bindings_of(container)):
            return []
        docker = await self._networks.find(gateway.network_id)
        port = await self._endpoints.port(gateway.endpoint_id)
        if docker is None or port is None or docker.has_docker_gateway or port.lacks_host_uplink:
            return []
        if not await has_router_egress(self._site, docker.project, docker.network, docker.external):
            return []  # The container's description has this problem.
        missing = await self._missing(docker, record, bindings)
        if not missing or not all(
            self._endpoints.is_as_inspected(id, inspected_at) for id in record.gateways
        ):
            return []
        problem = f"lacks the published port for {missing}"
        if former is None or former.gateways in ((), record.gateways):
            return [Message(problem, "restart it")]
        try:
            await self.publish(docker, port, bindings)
        except (IntentError, Invalid) as error:
            return [Message.quoting(error, after=f"{problem}, because ")]
        return []

    async def _missing(
        self, docker: DockerNetwork, record: Container, bindings: Sequence[PortBinding]
    ) -> str:
        """Return the first of a container's ports that is not published as it asks; "" if there is none."""
        in_force = {
            (publication.target_port, listener.protocol, version_of(listener.address))
            for endpoint in record.endpoints
            for publication in await _publications(self._site, endpoint.port)
            for listener in publication.listeners
        }
        for binding in (binding for binding in bindings if binding.proto in _PROTOCOLS):
            for listener in _candidate_ports(docker, binding)[0].listeners:
                if (binding.port, listener.protocol, version := version_of(listener.address)) not in in_force:
                    return f"{binding.port}/{listener.protocol} of IPv{version}"
        return ""

    async def _take_version(self, port: Port) -> int | None:
        """Take one IP version from the container's other gateway, and return it; None if there is none."""
        for other in self._site.engine.view.members("ports of namespace", port.namespace or "").values():
            if not isinstance(other, Port) or other.id == port.id:
                continue
            version, theirs = _version_beside(port, other), await _publications(self._site, other.id)
            if version is None or not theirs:
                continue
            numbers = [
                PortNumber(p.public_number, p.target_port, p.protocol, listen=p.listen) for p in theirs
            ]
            if (kept := _of_version(numbers, 4 if version == 6 else 6)) != numbers:
                await unpublish(self._site, other)
                await self._publish(other, kept, theirs[0].network)
            return version
        return None

    async def _publish_one(self, port: Port, numbers: Sequence[PortNumber], outside: str) -> None:
        """Publish the first of these that is free. Raises Taken if none is."""
        for number in numbers[:-1]:
            with suppress(Taken):
                return await self._publish(port, [number], outside)
        return await self._publish(port, numbers[-1:], outside)

    async def _publish(self, port: Port, numbers: Sequence[PortNumber], outside: str) -> None:
        await publish_here(self._site, port, numbers, outside, is_up=port.id not in self._unconfirmed)


async def unpublish(site: Site, port: Port) -> None:
    """Unpublish the ports and free them, since Docker may bind them next for a bridge. Raises StoreError."""
    ids = [publication.id for publication in (await uses_of(site.own.records, port.id)).publications]
    await site.own.intent(port.project).published.unpublish_all(ids)
    if site.host_uplink is not None:
        await site.host_uplink.released(ids)


async def refuse_taken(site: Site, docker: DockerNetwork, bindings: Sequence[PortBinding]) -> None:
    """Raises IntentError, Invalid for ports that `publish` will refuse for certain, and StoreError.

    Docker names a container's ports with each of its endpoints, and names no container. So a port that is
    forwarded into another network may be this container's own.
    """
    choices = [_candidate_ports(docker, binding) for binding in bindings]
    wanted = merged(numbers[0] for numbers in choices if len(numbers) == 1)
    if not wanted or docker.is_internal or docker.has_docker_gateway:
        return
    external = docker.external or await external_of(site, docker.project, docker.network)
    if external is None:
        return
    for number in wanted:
        await _refuse_published(site, external, number, inside=docker.network)
    uplink = await find_host_uplink(site.own.records)
    if site.host_uplink is not None and uplink is not None and uplink.id == external:
        await site.host_uplink.refuse_taken([at for number in wanted for at in number.listeners])


async def _refuse_published(site: Site, external: str, number: PortNumber, *, inside: str = "") -> None:
    """Raises Taken if a port is forwarded to a service, or to a container in `inside` ("": any network)."""
    records = site.own.records
    claims = records.values(keys.published_prefix(external, number.protocol, number.number)).values()
    for publication in filter(
        None, (records.find(Publication, keys.publication(id.decode())) for id in claims)
    ):
        is_here = publication.floating is None and publication.host in (None, site.config.host)
        is_others = not inside or publication.port_network in (None, inside)
        overlaps = any(
            listener.overlaps(other) for listener in publication.listeners for other in number.listeners
        )
        if is_here and is_others and overlaps:
            holder = await describe_port(
                site.own.records, (publication.port or publication.service or "").encode()
            )
            raise Taken(
                f"port {number.number}/{number.protocol} is published at this host already, for {holder}",
                "choose another number, or stop that container",
            )


async def _publications(site: Site, port: str) -> list[Publication]:
    """Return the published ports of a port (an id), without those of its labels."""
    publications = (await uses_of(site.own.records, port)).publications
    return [publication for publication in publications if not is_declared(publication)]


def _version_beside(port: Port, other: Port) -> int | None:
    """Return the IP version that a port is the gateway for, if another is for the other version."""
    ours, theirs = set(map(version_of, port.ips)), set(map(version_of, other.ips))
    if ours == theirs or not ours or not theirs:
        return None
    return min(ours if len(ours) == 1 else ours - theirs)


def _of_version(numbers: Sequence[PortNumber], version: int) -> list[PortNumber]:
    """Return those ports that listen at addresses of an IP version, at these addresses alone."""
    return [
        replace(number, listen=listen)
        for number in numbers
        if (listen := tuple(at.address for at in number.listeners if version_of(at.address) == version))
    ]


def _candidate_ports(docker: DockerNetwork, binding: PortBinding) -> list[PortNumber]:
    """Return the ports of the host that would do for a binding, of which it takes one. Raises Invalid."""
    protocol = _PROTOCOLS.get(binding.proto)
    if protocol is None:
        raise Invalid(
            f"port {binding.port} of protocol {binding.proto} can't be published", "choose tcp or udp"
        )
    if binding.host_port:
        numbers = list(range(binding.host_port, max(binding.host_port, binding.host_port_end) + 1))
    else:
        numbers = random.sample(range(_FIRST_FREE, FIRST_SHARED_PORT), _TRIES)
    listen = listen_addresses([binding.host_ip or docker.listen])
    return [PortNumber(number, binding.port, protocol, listen=listen) for number in numbers]


def _bindings_of(container: Inspected) -> list[PortBinding]:
    """Return the ports of `--publish`, as Docker names them to a plugin. It leaves out those not exposed."""
    bindings = []
    for port, host_ip, host_port in container.bindings:
        number, _, protocol = port.partition("/")
        if port not in (container.config.exposed_ports or ()) or not number.isdecimal():
            continue
        numbers = [int(text) for text in host_port.split("-") if text.isdecimal()] or [0]
        bindings.append(
            PortBinding(
                proto=_NUMBERS.get(protocol or "tcp", 0),
                port=int(number),
                host_ip=host_ip,
                host_port=numbers[0],
                host_port_end=numbers[-1],
            )
        )
    return bindings
