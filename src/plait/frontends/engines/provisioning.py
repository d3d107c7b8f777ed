"""Making the network that an engine's network stands for, and removing it again.

Several hosts may do the same at the same time: the second one joins the network that is there, and is refused
if it asks for something else.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec

from plait.frontends.engines.options import NetworkOptions
from plait.frontends.engines.routing import route
from plait.intent import Intent, IntentError, InUse, NotFound, Stale, Taken
from plait.intent.egress import remove_own_router
from plait.intent.networks.qos import Kind, QosChange
from plait.model import addresses, checks
from plait.model.checks import Invalid
from plait.model.entities import Network, Subnet, Transport
from plait.store import keys

ATTEMPTS = 8
"""Attempts at a network that other hosts make or remove at the same time."""


class Asked(msgspec.Struct, frozen=True):
    """A subnet that an engine's network is to have; `gateway` "": the usual one.

    `is_chosen`: no user asked for the prefix, so any subnet that the network has is as good.
    """

    prefix: str
    gateway: str = ""
    is_chosen: bool = False


class Provided(msgspec.Struct, frozen=True, kw_only=True):
    """The network that an engine's network stands for.

    `is_new`: it was made for this. `subnets`: one for each that was asked for. `external`: the external
    network for its egress; `groups`: those of its containers; both by id.
    """

    network: Network
    is_new: bool
    subnets: tuple[Subnet, ...]
    external: str | None
    groups: tuple[str, ...]


Keep = Callable[[Provided], Awaitable[None]]


async def provide(
    intent: Intent,
    name: str,
    options: NetworkOptions,
    asked: Sequence[Asked],
    *,
    is_internal: bool,
    keep: Keep,
) -> Provided:
    """Return the network of that name with `options`, once `keep` has stored it; make it if there is none.

    Raises IntentError, Invalid, StoreError, and what `keep` raises; then nothing that was made is left.
    """
    if is_internal and (options.router is not None or options.external is not None):
        raise Invalid(
            "an internal network has no egress: leave out --internal, or plait.router and plait.external"
        )
    for _ in range(ATTEMPTS - 1):
        with suppress(Stale):
            return await _provide(intent, name, options, asked, is_internal, keep)
    return await _provide(intent, name, options, asked, is_internal, keep)


async def _provide(
    intent: Intent, name: str, options: NetworkOptions, asked: Sequence[Asked], is_internal: bool, keep: Keep
) -> Provided:
    prefixes = [each.prefix for each in asked]
    network, is_new = await network_for(intent, name, options, prefixes, is_internal=is_internal)
    try:
        subnets = [await subnet_for(intent, network, options, each, is_new=is_new) for each in asked]
        outside = await route(intent, network, options, is_new=is_new)
        if is_internal:
            await keep_in(intent, network)
        groups = [await intent.groups.get(each) for each in options.groups]
        provided = Provided(
            network=network,
            is_new=is_new,
            subnets=tuple(subnets),
            external=outside,
            groups=tuple(sorted(each.id for each in groups)),
        )
        await keep(provided)
    except BaseException:
        if is_new:
            await asyncio.shield(give_up(intent, network.id))
        raise
    return provided


async def network_for(
    intent: Intent, name: str, options: NetworkOptions, prefixes: Sequence[str], *, is_internal: bool
) -> tuple[Network, bool]:
    """The network of that name, and whether it is new, with subnets of these prefixes.

    Raises IntentError if it exists with other options, and Stale where its maker may not be ready.
    """
    try:
        network = await intent.networks.get(name)
    except NotFound:
        try:
            network = await intent.networks.create(
                name,
                subnets=prefixes,
                transport=options.transport or Transport.VXLAN,
                mtu_bytes=options.mtu_bytes,
                vni=options.vni,
                is_internal=is_internal,
            )
        except Taken as taken:
            # By another host that was faster; or it is the VNI.
            try:
                network = await intent.networks.get(name)
            except NotFound:
                raise taken from None
        else:
            if options.limits != QosChange():
                await intent.limits.set(Kind.NETWORK, network.id, options.limits)
            return network, True
    for option, wanted, has in (
        ("vni", options.vni, network.vni),
        ("mtu", options.mtu_bytes, network.mtu_bytes),
        ("transport", options.transport, network.transport_choice),
    ):
        if wanted is not None and wanted != has:
            raise IntentError(
                f"network {name!r} is there already, and its {option} is {has}, not {wanted}",
                f"leave out plait.{option}, or choose another plait.network",
            )
    if options.limits.of(network.qos) != network.qos:
        raise Stale(
            f"network {name!r} is there already, with other limits",
            "leave out plait.ingress, plait.egress and plait.dscp, or change them by 'plait qos set network'",
        )
    return network, False


async def keep_in(intent: Intent, network: Network) -> Network:
    """Mark a network as internal. Raises IntentError while a router is on it."""
    if network.is_internal:
        return network
    try:
        return await intent.networks.set(network.id, is_internal=True)
    except InUse as error:
        raise IntentError(error.problem, "leave out --internal, or choose another plait.network") from None


async def subnet_for(
    intent: Intent, network: Network, options: NetworkOptions, asked: Asked, *, is_new: bool
) -> Subnet:
    """Return the subnet of a network that is as asked for; `is_new`: the network is ours to change.

    Raises IntentError if there can't be one, and Stale if it differs: its maker may not be ready.
    """
    prefix = checks.prefix(asked.prefix)
    there = [each for each in await intent.subnets.list(network.id) if each.version == prefix.version]
    found = next((each for each in there if each.prefix == str(prefix)), None)
    if found is None and there:
        if not asked.is_chosen:
            has = ", ".join(each.prefix for each in there)
            raise IntentError(
                f"network {network.name!r} has the subnet {has}, not {prefix}",
                "give that by --subnet, or none",
            )
        found, asked = there[0], Asked(there[0].prefix)
        prefix = checks.prefix(found.prefix)
    if found is None:
        found, is_new = await intent.subnets.create(network.id, str(prefix)), True
    gateway = asked.gateway
    if gateway in ("", addresses.default_gateway(prefix)):
        gateway = found.gateway or ""
    domain = options.domain or found.domain
    if (domain, gateway) == (found.domain, found.gateway or ""):
        return found
    if is_new:
        return await intent.subnets.set(found.id, domain=domain, gateway=gateway or None)
    raise Stale(
        f"subnet {prefix} of network {network.name!r} is there already, its gateway is {found.gateway} "
        f"and its domain {found.domain}",
        "leave out --gateway and plait.domain, or change them by 'plait subnet set'",
    )


async def give_up(intent: Intent, id: str) -> None:
    """Remove a network with its services and its own router, unless it is still in use."""
    in_use = [keys.docked_prefix(id), keys.port_prefix(id)]
    if any(found.items for found in await intent.store.snapshots(in_use)):
        return
    with suppress(InUse, NotFound):
        network = await intent.networks.get(id)
        for service in await intent.services.list(network=network.id):
            await intent.services.delete(service.id, cascade=True)
        subnets = [each.id for each in await intent.subnets.list(network.id)]
        for key in (await intent.store.snapshot(keys.routers_on_network_prefix(network.id))).items:
            router, subnet = key.removeprefix(keys.routers_on_network_prefix(network.id)).split("/")
            await intent.interfaces.remove(router, subnet)
        await remove_own_router(intent, network)
        for subnet in subnets:
            await intent.subnets.delete(subnet)
        await intent.networks.delete(network.id)
