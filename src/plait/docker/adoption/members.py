"""The containers of a network, with all that is needed to connect them again.

Functions raise as `DockerEngine`. Source: moby, daemon/container_operations.go.
"""

import asyncio
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from plait.docker.adoption.records import Member
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine
from plait.net.docker.networks import PresentNetwork

FORMER_ID = "former-id-of"
"""The label of an empty network whose name is the id of a replaced one."""
_SETTINGS = ("IPAMConfig", "Links", "Aliases", "DriverOpts", "GwPriority")


def member_of(container: Container, network: str) -> Member:
    endpoint = container.networks[network]
    shown = msgspec.to_builtins(endpoint)
    settings = {key: shown[key] for key in _SETTINGS if shown[key]}
    if container.has_fixed_mac(network):
        settings["MacAddress"] = container.config.mac_address
    addresses = (endpoint.address, endpoint.address_v6) if container.has_process else ()
    return Member(
        id=container.id,
        name=container.name,
        settings=settings,
        addresses=tuple(filter(None, addresses)),
        is_running=container.state.running,
        first_network=container.host_config.network_mode,
        started_at=container.state.started_at,
    )


async def inspect_members(engine: DockerEngine, network: str) -> list[Container]:
    """Return the containers that name a network, which need not exist."""
    ids = [listed.id for listed in await engine.containers() if network in listed.networks]
    members = [container for container in await engine.inspect(ids) if network in container.networks]
    return await asyncio.gather(*(_verified(engine, container, network) for container in members))


async def inspect_member(engine: DockerEngine, id: str, network: str) -> Container | None:
    """None: the container is gone, or is being removed."""
    inspected = await engine.inspect([id])
    return await _verified(engine, inspected[0], network) if inspected else None


async def _verified(engine: DockerEngine, container: Container, network: str) -> Container:
    """After a failed `Join`, a container still shows the deleted endpoint. The network does not."""
    if container.has_endpoint(network):
        endpoint = container.networks[network]
        if not await engine.has_member(endpoint.network_id, container.id):
            container.networks[network] = replace(endpoint, endpoint_id="")
    return container


async def keep_id(engine: DockerEngine, id: str, network: str) -> None:
    """Let Docker find something by the id of a removed network, which a container's `--network` names."""
    if await engine.network(id) is None:
        await engine.create_configuration(id, {FORMER_ID: network})


async def release_ids(engine: DockerEngine, networks: Mapping[str, PresentNetwork]) -> None:
    """Remove those networks of `keep_id` that no container names any more."""
    kept = {name for name, network in networks.items() if FORMER_ID in network.definition.labels}
    containers = await engine.containers() if kept else []
    for name in kept - {listed.host_config.network_mode for listed in containers}:
        await engine.remove_network(networks[name].id)
