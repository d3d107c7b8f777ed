"""A container's published ports. They use one of its networks, because its replies leave by only one.

With a route for each source address, UDP servers that listen on all addresses would still reply by the
default route.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from plait.agent.frontend import Site
from plait.intent import Intent, IntentError, NotFound
from plait.intent.errors import NotUp
from plait.intent.external.publishing import PortNumber, merged
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.names import network_names
from plait.intent.lookup.network_view import load
from plait.intent.lookup.physical_networks import load_external
from plait.intent.lookup.uses import uses_of
from plait.model.entities import Network, Port
from plait.model.routing.external import Publication
from plait.model.routing.host_uplink import is_host_uplink

_OF_PODMAN = "podman", "conmon"
"""The processes that hold a container's ports: at its start, and later, as in `podman network reload`."""


async def publish(site: Site, port: Port, numbers: Sequence[PortNumber], external: str) -> None:
    """Publish a container's ports at this host on an external network (name, PROJECT/NAME or id).

    Raises IntentError, Invalid, StoreError.
    """
    if (other := await published_beside(site, port.namespace or "", port.id)) is not None:
        raise IntentError(
            f"port {other.number}/{other.protocol} is already published for this container by another "
            "network, and replies leave by one only",
            "configure one of the networks without 'external' and without the capability 'portMappings'",
        )
    await publish_here(site, port, numbers, external)


async def publish_here(
    site: Site,
    port: Port,
    numbers: Sequence[PortNumber],
    external: str,
    *,
    is_up: bool = True,
    replacing: Sequence[str] = (),
) -> None:
    """Publish all of these ports at this host, or none; on the host uplink, wait until they are in force.

    `replacing`: published ports (ids) that end at the same moment, so that clients notice no gap.
    Nothing is awaited for a port that is not up yet, is disabled, or is in a disabled network.
    Raises IntentError, Invalid, StoreError.
    """
    if not numbers:
        return
    wanted, transact = merged(numbers), partial(site.transact, port.project, network=port.network)
    network = (await transact(lambda intent: load_external(intent.store, port.project, external))).network
    uplink = site.host_uplink if is_host_uplink(network) else None
    if uplink is not None and port.lacks_host_uplink:
        raise NotUp(
            f"port {wanted[0].number} can't be published, because the container may be older than "
            "the host uplink here",
            "create it again",
        )
    if uplink is not None:
        listeners = [listener for number in wanted for listener in number.listeners]
        await uplink.refuse_taken(listeners, engines=_OF_PODMAN if wanted[0].is_bound else ())
    elif is_host_uplink(network):
        raise IntentError(
            f"port {wanted[0].number} can't be published, because this host has no host uplink",
            "create the network with '-o plait.external=NETWORK'",
        )

    async def exchange(intent: Intent) -> Sequence[Publication]:
        return await intent.published.publish_all(
            wanted, replacing, network=external, port=port.id, host=port.host
        )

    ids = [publication.id for publication in await transact(exchange)]
    inside = site.engine.view.get(Network, port.network)
    try:
        if uplink is not None and is_up and port.enabled and (inside is None or inside.enabled):
            await uplink.in_force(ids)
        await site.own.shared()
    except BaseException:
        await asyncio.shield(transact(lambda intent: intent.published.unpublish_all(ids)))
        raise


async def published_beside(site: Site, namespace: str, port: str = "") -> Publication | None:
    """Return a container's published port that uses a network other than that of `port`."""
    beside = site.engine.view.members("ports of namespace", namespace)
    for other in [member for id, member in beside.items() if isinstance(member, Port) and id != port]:
        work = partial(_publications_of, other)
        for publication in await site.transact(other.project, work, network=other.network):
            return publication
    return None


async def _publications_of(port: Port, intent: Intent) -> Sequence[Publication]:
    return (await uses_of(intent.store, port.id)).publications


async def outside_of(site: Site, project: str, network: str, external: str | None = None) -> str:
    """Return what the external network is called on which ports of a network's containers are published.

    It is `external` (an id) or the external network of a router of the network (an id). Raises IntentError if
    there is none.
    """
    work = partial(outside_name, network=network, external=external)
    return await site.transact(project, work, network=network)


async def outside_name(intent: Intent, network: str, external: str | None) -> str:
    """As `outside_of`."""
    id = external or await egress_network(intent, network)
    return (await network_names(intent.store, [id], project=intent.project))[id]


async def network_has_egress(site: Site, project: str, network: str, external: str | None = None) -> bool:
    """Whether a network (an id) has egress by a router, or by a physical gateway. Raises StoreError."""
    if await has_router_egress(site, project, network, external):
        return True
    with suppress(NotFound):
        view = await site.transact(
            project, lambda intent: load(intent.store, project, network), network=network
        )
        return view.network.physical is not None and any(subnet.gateway for subnet in view.subnets)
    return False


async def has_router_egress(site: Site, project: str, network: str, external: str | None = None) -> bool:
    """Whether a router gives a network (an id) egress. Raises StoreError."""
    return bool(external or await external_of(site, project, network))


async def external_of(site: Site, project: str, network: str) -> str | None:
    """Return the id of the external network to which a router gives a network (an id) egress."""
    return await site.transact(project, partial(_external_of, network=network), network=network)


async def _external_of(intent: Intent, network: str) -> str | None:
    gateways = (router.gateway for router in await routers_on(intent.store, network))
    return next((gateway.network for gateway in gateways if gateway is not None), None)


async def egress_network(intent: Intent, network: str) -> str:
    """As `external_of`. Raises IntentError if there is none."""
    if (external := await _external_of(intent, network)) is not None:
        return external
    stored = await intent.networks.get(network)
    if stored.is_internal:
        raise IntentError(
            f"no port can be published, because network {stored.name!r} is internal",
            "create the network without --internal",
        )
    raise IntentError(
        f"no port can be published, because no router gives network {stored.name!r} egress",
        f"run 'plait host-uplink enable {stored.name}', or create the network with "
        "'-o plait.external=NETWORK'",
    )
