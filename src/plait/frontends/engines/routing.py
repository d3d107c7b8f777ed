"""The routers of an engine's network, as the options of its Docker networks declare them.

Rule 1: a new network without options has egress by the host uplink, if the cluster has it. A network that
exists keeps its isolation.
Rule 2: hosts that join later may leave options out. An option that opens the network (`plait.external`,
`plait.router`) ends with the last Docker network that names it.
"""

from collections.abc import Sequence
from contextlib import suppress

from plait.frontends.engines.options import NetworkOptions
from plait.intent import Intent, IntentError, egress
from plait.intent.cluster.docker import docked_networks
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.outside import find_host_uplink, load_external
from plait.model.docker import DockerNetwork
from plait.model.entities import Network
from plait.model.external import Publication


async def route(intent: Intent, network: Network, options: NetworkOptions, *, is_new: bool) -> str | None:
    """Put the router that was named, or one of the network's own, on its subnets.

    Returns the id of the external network that was named, if any. Raises IntentError, Invalid.
    """
    if options.router is None and options.external is None:
        if is_new:
            await _by_default(intent, network)
        elif await _has_own_router(intent, network):  # This host may have added a subnet.
            await egress.connect(intent, network, router=None, external=None)
        return None
    external = None
    if options.external is not None:
        external = (await load_external(intent.store, intent.project, options.external)).network.id
    uplink = await find_host_uplink(intent.store)
    is_other = uplink is not None and (options.router is not None or external != uplink.id)
    if uplink is not None and is_other and await _has_own_router(intent, network):
        await egress.leave_host_uplink(intent, network, uplink)
    await egress.connect(intent, network, router=options.router, external=external)
    return external


async def retract(intent: Intent, removed: DockerNetwork) -> None:
    """Undo what a removed Docker network alone has opened, while others remain. Raises StoreError."""
    remaining = await docked_networks(intent.store, removed.network)
    if not remaining or not removed.is_made:
        return
    with suppress(IntentError):  # The network, its router or its external network is gone.
        network = await intent.networks.get(removed.network)
        if removed.router is not None and all(each.router != removed.router for each in remaining):
            router = await intent.routers.get(removed.router)
        elif removed.external is not None and all(each.external != removed.external for each in remaining):
            router = await intent.routers.get(egress.own_router(network))
        else:
            return
        moved = await _unpublished(intent, network)
        await egress.disconnect(intent, network, router)
        if not await egress.routers_on(intent.store, network.id):
            await _publish_again(intent, moved, await _by_default(intent, network))


async def _by_default(intent: Intent, network: Network) -> str | None:
    """Give a network egress by the host uplink; return the uplink's name, or None if it gets none."""
    uplink = await find_host_uplink(intent.store)
    if uplink is None or network.is_internal or network.physical is not None:
        return None
    await egress.connect(intent, network, router=None, external=uplink.id)
    return f"{uplink.project}/{uplink.name}"


async def _unpublished(intent: Intent, network: Network) -> Sequence[Publication]:
    """Unpublish the ports that are forwarded into a network, and return them."""
    services = {each.id for each in await intent.services.list(network=network.id)}
    every = await intent.published.list()
    own = [each for each in every if each.port_network == network.id or each.service in services]
    of_hosts = [each for each in own if each.floating is None]
    await intent.published.unpublish_all([each.id for each in of_hosts])
    return of_hosts


async def _publish_again(intent: Intent, moved: Sequence[Publication], external: str | None) -> None:
    """Publish running containers' ports on their new external network."""
    for each in moved if external is not None else ():
        name = None if each.name == each.id else each.name
        number = PortNumber(
            each.public_number, each.target_port, each.protocol, listen=each.listen, is_bound=each.is_bound
        )
        await intent.published.publish(
            number, name=name, network=external, port=each.port, service=each.service, host=each.host
        )


async def _has_own_router(intent: Intent, network: Network) -> bool:
    routers = await egress.routers_on(intent.store, network.id)
    return any(each.name == egress.own_router(network) for each in routers)
