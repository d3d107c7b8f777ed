"""`docker run -p`: ports of this host that are forwarded to a container, with the client's address kept.

Docker names them when a network becomes the container's egress, and revokes them when another one does.
"""

import random
from collections.abc import Sequence

from plait.agent.frontend import Site
from plait.frontends.docker.protocol import PortBinding
from plait.frontends.publishing import external_of, outside_of, publish_here
from plait.intent import Taken
from plait.intent.external.publishing import PortNumber, merged
from plait.intent.lookup.names import describe_port
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.intent.lookup.uses import uses_of
from plait.model.checks import Invalid
from plait.model.docker import DockerNetwork
from plait.model.entities import Port
from plait.model.external import FIRST_SHARED_PORT, Publication
from plait.model.host_uplink import listen_addresses
from plait.model.policy import Protocol
from plait.store import keys

_PROTOCOLS = {6: Protocol.TCP, 17: Protocol.UDP, 132: Protocol.SCTP}
_FIRST_FREE = 20000
"""Where numbers begin that are chosen; they end below those that connections from inside leave with."""
_TRIES = 100


async def publish(site: Site, docker: DockerNetwork, port: Port, bindings: Sequence[PortBinding]) -> None:
    """Publish all of `bindings`, and nothing else, at this host; without any, all stays as it is.

    Raises IntentError, Invalid, StoreError.
    """
    if not bindings:
        return
    await unpublish(site, docker, port)
    outside = await outside_of(site, docker.project, docker.network, docker.external)
    wanted = [_candidate_ports(docker, binding) for binding in bindings]
    await publish_here(site, port, [numbers[0] for numbers in wanted if len(numbers) == 1], outside)
    for numbers in wanted:
        if len(numbers) > 1:
            await _publish_one(site, port, numbers, outside)


async def unpublish(site: Site, docker: DockerNetwork, port: Port) -> None:
    """Unpublish the ports and free them, since Docker may bind them next for a bridge. Raises StoreError."""
    ids = [publication.id for publication in (await uses_of(site.own.records, port.id)).publications]
    await site.own.intent(docker.project).published.unpublish_all(ids)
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
        await _refuse_published(site, docker, external, number)
    uplink = await find_host_uplink(site.own.records)
    if site.host_uplink is not None and uplink is not None and uplink.id == external:
        await site.host_uplink.refuse_taken([at for number in wanted for at in number.listeners])


async def _refuse_published(site: Site, docker: DockerNetwork, external: str, number: PortNumber) -> None:
    """Raises Taken if a port is forwarded to another container of the network, or to a service."""
    records = site.own.records
    claims = records.values(keys.published_prefix(external, number.protocol, number.number)).values()
    for publication in filter(
        None, (records.find(Publication, keys.publication(id.decode())) for id in claims)
    ):
        is_here = publication.floating is None and publication.host in (None, site.config.host)
        is_others = publication.port_network in (None, docker.network)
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


async def _publish_one(site: Site, port: Port, numbers: Sequence[PortNumber], outside: str) -> None:
    """Publish the first of these that is free. Raises Taken if none is."""
    for number in numbers:
        try:
            await publish_here(site, port, [number], outside)
            return
        except Taken:
            if number == numbers[-1]:
                raise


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
