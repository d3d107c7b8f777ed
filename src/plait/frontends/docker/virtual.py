"""A swarm's service at its virtual address: one of Plait's answers there, with the tasks behind it.

For its own driver Docker has IPVS do that, in every container. Managers choose the address, and don't name
its service (swarm.py); dockerd on a task's host knows, once the task is up.

Docker reports a task's service only after the start, and without an event, so the agent asks several times.
"""

from msgspec.structs import replace

from plait.agent.frontend import Site
from plait.frontends.docker import swarm
from plait.frontends.docker.engine import Container
from plait.frontends.docker.pools import OF_SWARM
from plait.frontends.docker.swarm import SwarmPools
from plait.frontends.engines import serving
from plait.frontends.engines.labels import ContainerSettings
from plait.intent import Intent, Taken
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model.checks import Invalid
from plait.model.docker import DockerNetwork
from plait.model.entities import Port
from plait.model.services import Service

SERVICE = "com.docker.swarm.service.name"
"""The label of a task's container that names its service."""


def settings_of(task: Container) -> ContainerSettings:
    """Return what a task declares at its virtual address: the ports that its image exposes."""
    return ContainerSettings(ports=tuple(map(parse_port, sorted(task.config.exposed_ports or ()))))


async def find(site: Site, port: Port, name: str) -> Service | None:
    """Return the service at the virtual address of a swarm's service in the port's network.

    Raises IntentError, StoreError.
    """
    intent = site.intent(port.project)
    return await serving.find(intent, called(name, (await intent.networks.get(port.network)).name))


async def create(site: Site, docker: DockerNetwork, task: Container, address: str) -> Service:
    """Create the service at a task's virtual address, unless another task was faster.

    It is found by its name in Docker. Raises IntentError, Invalid, StoreError.
    """
    name, ports = task.labels[SERVICE], settings_of(task).ports
    if not ports:
        raise Invalid(
            f"service {name!r} does not answer at its address {address}, because its image exposes no port: "
            "add EXPOSE to the image, or create the service with '--endpoint-mode dnsrr'"
        )
    intent = site.intent(docker.project)
    network = await intent.networks.get(docker.network)
    spec = ServiceSpec(
        name=called(name, network.name),
        network=network.id,
        ports=ports,
        addresses=(address,),
        aliases=(name,),
        is_declared=True,
    )
    try:
        service = await _create(intent, spec)
    except Taken:
        # The name is another's, such as a service's that labels made. Docker resolves it to this address for
        # its own containers.
        service = await _create(intent, replace(spec, aliases=()))
    return service


async def note(site: Site, docker: DockerNetwork, service: Service) -> None:
    """Have the service removed when the swarm releases its address. Raises StoreError."""
    of = {pool.subnet: pool.prefix for pool in docker.pools}
    for fixed in service.addresses:
        await swarm.note(site.store, of[fixed.subnet], fixed.address, service)


async def service_for(site: Site, docker: DockerNetwork, port: Port, settings: ContainerSettings) -> Service:
    """As `serving.service_for`, for a task: a service that its labels create has an address of the swarm's.

    Managers give addresses without asking what else is in the network: any other would be given twice.
    """
    intent, given = site.intent(docker.project), SwarmPools(site.store)
    if not docker.pools or await serving.find_service(intent, port, settings.service or "") is not None:
        return await serving.service_for(intent, port, settings)
    prefix = docker.pools[0].prefix
    address = (await given.request(OF_SWARM + prefix, "")).partition("/")[0]
    try:
        return await serving.service_for(intent, port, replace(settings, addresses=(address,)))
    finally:
        service = await serving.find_service(intent, port, settings.service or "")
        if service is not None and address in service.ips:
            await swarm.note(site.store, prefix, address, service)
        else:
            # A task on another host was faster, or it can't be.
            await given.release(OF_SWARM + prefix, address)


def called(service: str, network: str) -> str:
    """The name in Plait of a swarm's service, which is one for each of its networks: NAME.NETWORK."""
    return serving.shortened(f"{service}.{network}")


async def _create(intent: Intent, spec: ServiceSpec) -> Service:
    try:
        return await intent.services.create(spec)
    except Taken:
        if (service := await serving.find(intent, spec.name)) is None:
            raise
        return service
