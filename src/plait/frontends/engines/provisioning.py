"""The network that an engine's network stands for: its prefixes, its routers, its creation and removal.

Rule 1: several hosts may create it at the same time. The second one joins the network that is there, and is
refused if it asks for something else. A host that finds the network being removed creates a new one.
Rule 2: a new network without options has egress by the host uplink, if the cluster has it. A network that
exists keeps its isolation.
Rule 3: hosts that join later may leave options out. An option that opens the network (`plait.external`,
`plait.router`) ends with the last Docker network that names it.
Rule 4: a new network is unfinished until it has its egress and settings. Another host waits a moment for
that, and then finishes it as if it had created it, because its creator may have crashed.
Rule 5: a removal decides first. A network that an operator has built on stays whole (`kept_networks.py`).
"""

import asyncio
import ipaddress
import random
from collections.abc import Awaitable, Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from functools import partial

import msgspec

from plait.frontends.engines import kept_networks
from plait.frontends.engines.options import NetworkOptions
from plait.intent import Intent, IntentError, InUse, NotFound, Stale, Taken, egress
from plait.intent.cluster.docker import docked_networks, is_withdrawn, withdraw_network
from plait.intent.egress import remove_own_router
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup.additions import read_additions
from plait.intent.lookup.listing import routers_on
from plait.intent.lookup.physical_networks import find_host_uplink, load_external
from plait.intent.networks.detaching import detach
from plait.intent.networks.qos import QosChange, QosTarget
from plait.intent.ports.deletion import delete_ports
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import EngineSettings, LiveHost, Network, Port, Subnet, Transport
from plait.model.networks import addresses
from plait.model.routing.external import Publication
from plait.model.view.view import View
from plait.net.devices.host_links import HostLinks
from plait.net.devices.links import Reached
from plait.store import keys
from plait.store.reads import read_below
from plait.store.transaction import Abandoned, in_one_commit

ATTEMPTS = 8
"""Attempts at a network that other hosts make or remove at the same time."""
_PAUSES_S = (0.05, 0.1, 0.2, 0.4, 0.8, 1.6)
"""A host waits so long for the creator of an unfinished network."""

CHOSEN_V4 = tuple(map(ipaddress.IPv4Network, ("10.128.0.0/9", "172.24.0.0/13", "192.168.128.0/17")))
"""The ranges that prefixes are chosen from, a /24 each, the first one that has any left: the half of each
private range that people and Docker rarely begin with."""
_USUAL_LENGTH = {4: 24, 6: 64}
_LENGTHS = {4: range(9, 31), 6: range(48, 127)}
_BLOCK_BITS = 8
"""A longer IPv4 prefix begins a /24 of its own."""


class SubnetRequest(msgspec.Struct, frozen=True):
    """A subnet that an engine's network is to have; `gateway` "": the usual one.

    `is_chosen`: no user asked for the prefix, so any subnet that the network has is as good.
    """

    prefix: str
    gateway: str = ""
    is_chosen: bool = False


class ProvisionedNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """The network that an engine's network stands for.

    `is_new`: it was made for this. `subnets`: one for each that was asked for. `external`: the external
    network for its egress; `groups`: those of its containers; both by id.
    """

    network: Network
    is_new: bool
    subnets: tuple[Subnet, ...]
    external: str | None
    groups: tuple[str, ...]


Keep = Callable[[ProvisionedNetwork], Awaitable[None]]


async def provide(
    intent: Intent,
    name: str,
    options: NetworkOptions,
    asked: Sequence[SubnetRequest],
    *,
    is_internal: bool,
    keep: Keep,
    resumes: bool = False,
) -> ProvisionedNetwork:
    """Return the network of that name with `options`, once `keep` has stored it; make it if there is none.

    `resumes`: a kept network gets these options, and counts as new.
    Raises IntentError, Invalid, StoreError, and what `keep` raises; then nothing that was made is left.
    """
    if is_internal and (options.router is not None or options.external is not None):
        raise Invalid(
            "an internal network has no egress", "leave out --internal, or plait.router and plait.external"
        )
    if is_internal and (options.metadata or options.has_docker_gateway):
        raise Invalid(
            "an internal network has no egress", "leave out --internal, or plait.metadata and plait.gateway"
        )

    async def attempt() -> ProvisionedNetwork:
        prefixes = [request.prefix for request in asked]
        is_resumed = resumes and await _resume(intent, name, options, asked, is_internal=is_internal)
        network = await network_for(intent, name, options, prefixes, is_internal=is_internal)
        try:
            provided = await _complete(intent, network, options, asked, is_internal=is_internal)
            await keep(msgspec.structs.replace(provided, is_new=provided.is_new or is_resumed))
            if is_resumed:
                await intent.networks.finish(network.id, of_engine=kept_networks.given_by(options))
            elif network.is_unfinished:
                await intent.networks.finish(network.id)
        except BaseException as error:
            if isinstance(error, IntentError) and await _is_removed(intent, network):
                await give_up(intent, network.id)
                await remove_own_router(intent, network)  # This attempt may have created it again.
                raise Stale(f"network {name!r} was removed meanwhile", "try again") from None
            if network.is_unfinished:
                await asyncio.shield(give_up(intent, network.id, is_made=True))
            raise
        return provided

    for _ in range(ATTEMPTS - 1):
        with suppress(Stale):
            return await attempt()
    return await attempt()


async def _resume(
    intent: Intent, name: str, options: NetworkOptions, asked: Sequence[SubnetRequest], *, is_internal: bool
) -> bool:
    """Give a kept network the options of its next Docker network, and return whether there is one."""
    try:
        kept = await intent.networks.get(name)
    except NotFound:
        return False
    if not kept.is_kept or kept.of_engine is None or await docked_networks(intent.store, kept.id):
        return False
    network = await kept_networks.resume(
        intent,
        kept,
        options,
        gateways={subnet.prefix: subnet.gateway for subnet in asked if not subnet.is_chosen},
        versions={checks.prefix(subnet.prefix).version for subnet in asked},
        is_internal=is_internal,
    )
    # Otherwise it has its egress, or the operator has taken that away.
    had_other_egress = kept.of_engine.routers or {"internal", "external"} & {*kept.of_engine.options}
    routers = {router.name for router in await routers_on(intent.store, network.id)}
    if had_other_egress and not (
        options.router or options.external or routers - {egress.own_router(network)}
    ):
        await _give_default_egress(intent, network)
    return True


async def _complete(
    intent: Intent,
    network: Network,
    options: NetworkOptions,
    asked: Sequence[SubnetRequest],
    *,
    is_internal: bool,
) -> ProvisionedNetwork:
    if (is_new := network.is_unfinished) and options.limits != QosChange():
        await intent.limits.set(QosTarget.NETWORK, network.id, options.limits)
    subnets = [await subnet_for(intent, network, options, request, is_new=is_new) for request in asked]
    if is_internal:
        network = await keep_in(intent, network)
    outside = await route(intent, network, options, is_new=is_new)
    groups = [await intent.groups.get(group) for group in options.groups]
    return ProvisionedNetwork(
        network=network,
        is_new=is_new,
        subnets=tuple(subnets),
        external=outside,
        groups=tuple(sorted(group.id for group in groups)),
    )


async def _is_removed(intent: Intent, network: Network) -> bool:
    try:
        return is_withdrawn(await intent.networks.get(network.id))
    except NotFound:
        return True


async def network_for(
    intent: Intent, name: str, options: NetworkOptions, prefixes: Sequence[str], *, is_internal: bool
) -> Network:
    """Return the network of that name; a new one has these prefixes. The caller finishes an unfinished one.

    Raises IntentError if it exists with other options, and Stale where its maker may not be ready.
    """
    try:
        network = await intent.networks.get(name)
    except NotFound:
        uplink = await find_host_uplink(intent.store)
        try:
            return await intent.networks.create(
                name,
                subnets=prefixes,
                transport=options.transport or Transport.VXLAN,
                mtu_bytes=options.mtu_bytes,
                vni=options.vni,
                is_internal=is_internal,
                is_host_routed=uplink is not None and uplink.is_host_routed,
                reaches_metadata=bool(options.metadata),
                is_unfinished=True,
                of_engine=kept_networks.given_by(options),
            )
        except Taken as taken:
            # By another host that was faster; or it is the VNI.
            try:
                network = await intent.networks.get(name)
            except NotFound:
                raise taken from None
    for pause_s in _PAUSES_S:
        if network.is_unfinished:
            await asyncio.sleep(pause_s)
            try:
                network = await intent.networks.get(name)
            except NotFound:
                raise Stale(f"network {name!r} was removed meanwhile", "try again") from None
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
    if options.metadata not in (None, network.reaches_metadata):
        flag = "--metadata" if options.metadata else "--no-metadata"
        raise IntentError(
            f"network {name!r} is there already, with another value of plait.metadata",
            f"leave out the option, or run 'plait host-uplink set {name} {flag}'",
        )
    if options.limits.of(network.qos) != network.qos and not network.is_unfinished:
        raise Stale(
            f"network {name!r} is there already, with other limits",
            "leave out plait.ingress, plait.egress and plait.dscp, or change them by 'plait qos set network'",
        )
    return network


async def keep_in(intent: Intent, network: Network) -> Network:
    """Mark a network as internal. Raises IntentError while a router is on it."""
    if network.is_internal:
        return network
    try:
        return await intent.networks.set(network.id, is_internal=True)
    except InUse as error:
        raise IntentError(error.problem, "leave out --internal, or choose another plait.network") from None


async def subnet_for(
    intent: Intent, network: Network, options: NetworkOptions, asked: SubnetRequest, *, is_new: bool
) -> Subnet:
    """Return the subnet of a network that is as asked for; `is_new`: the network is ours to change.

    Raises IntentError if there can't be one, and Stale if it differs: its maker may not be ready.
    """
    prefix = checks.prefix(asked.prefix)
    there = [subnet for subnet in await intent.subnets.list(network.id) if subnet.version == prefix.version]
    subnet = next((subnet for subnet in there if subnet.prefix == str(prefix)), None)
    if subnet is None and there:
        if not asked.is_chosen:
            has = ", ".join(subnet.prefix for subnet in there)
            raise IntentError(
                f"network {network.name!r} has the subnet {has}, not {prefix}",
                "give that by --subnet, or none",
            )
        subnet, asked = there[0], SubnetRequest(there[0].prefix)
        prefix = checks.prefix(subnet.prefix)
    if subnet is None:
        subnet, is_new = await intent.subnets.create(network.id, str(prefix)), True
    gateway = asked.gateway
    if gateway in ("", addresses.default_gateway(prefix)):
        gateway = subnet.gateway or ""
    domain = options.domain or subnet.domain
    if (domain, gateway) == (subnet.domain, subnet.gateway or ""):
        return subnet
    if is_new:
        return await intent.subnets.set(subnet.id, domain=domain, gateway=gateway or None)
    raise Stale(
        f"subnet {prefix} of network {network.name!r} is there already, its gateway is {subnet.gateway} "
        f"and its domain {subnet.domain}",
        "leave out --gateway and plait.domain, or change them by 'plait subnet set'",
    )


async def give_up(
    intent: Intent, id: str, *, is_made: bool = False, last: DockerNetwork | None = None
) -> None:
    """Remove a network with its services and its own router, unless it is still in use.

    A failed attempt is repeated, because nobody would remove the network later. Another host may have taken
    a step first, or its proxy may have created its port again. `withdraw_network` has the options.
    """
    name = None
    for _ in range(ATTEMPTS):
        if (network := await withdraw_network(intent.store, id, is_made=is_made, last=last)) is None:
            break
        name = name or network.name
        with suppress(InUse, NotFound):
            await _remove_network(intent, network)
            return
    if name is not None:  # It has got a port meanwhile, or another host has finished the removal.
        with suppress(NotFound, Taken):
            await intent.networks.set(id, name=name)


async def _remove_network(intent: Intent, network: Network) -> None:
    ports = await read_below(intent.store, Port, keys.port.prefix(network.id))
    if not all(port.is_auxiliary for port in ports):
        raise InUse(f"network {network.name!r} has a port", "delete it first")
    for service in await intent.services.list(network=network.id):
        with suppress(NotFound):  # It may have ended meanwhile.
            await intent.services.delete(service.id, cascade=True)
    await delete_ports(intent.store, ports, missing_is_fine=True)
    subnets = [subnet.id for subnet in await intent.subnets.list(network.id)]
    await detach(intent.routers, network)
    for subnet in subnets:
        await intent.subnets.delete(subnet)
    await intent.networks.delete(network.id)


async def route(intent: Intent, network: Network, options: NetworkOptions, *, is_new: bool) -> str | None:
    """Put the router that was named, or one of the network's own, on its subnets.

    Returns the id of the external network that was named, if any. Raises IntentError, Invalid.
    """
    if options.router is None and options.external is None:
        if is_new:
            await _give_default_egress(intent, network)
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


async def release(intent: Intent, removed: DockerNetwork) -> None:
    """Undo what an engine's removed network has opened, and remove the network that was made for it."""
    if removed.is_made:
        await retract(intent, removed)
        remove = partial(give_up, id=removed.network, is_made=True, last=removed)
        try:
            await in_one_commit(intent.store, lambda store: remove(intent.on(store)))
        except Abandoned:
            await remove(intent)


async def retract(intent: Intent, removed: DockerNetwork) -> None:
    """Undo what a removed Docker network alone has opened, while others remain. Raises StoreError."""
    remaining = await docked_networks(intent.store, removed.network)
    if not remaining or not removed.is_made:
        return
    with suppress(IntentError):  # The network, its router or its external network is gone.
        network = await intent.networks.get(removed.network)
        if removed.router is not None and all(docker.router != removed.router for docker in remaining):
            router = await intent.routers.get(removed.router)
        elif removed.external is not None and all(
            docker.external != removed.external for docker in remaining
        ):
            router = await intent.routers.get(egress.own_router(network))
        else:
            return
        moved = await _unpublish_all(intent, network)
        is_own = router.name == egress.own_router(network)  # It may have the operator's peerings.
        if is_own and (await read_additions(intent.store, network, EngineSettings())).ties:
            await intent.gateways.unset(router.id)
        else:
            await egress.disconnect(intent, network, router)
        if all(other.id == router.id for other in await routers_on(intent.store, network.id)):
            await _publish_again(intent, moved, await _give_default_egress(intent, network))


async def _give_default_egress(intent: Intent, network: Network) -> str | None:
    """Give a network egress by the host uplink; return the uplink's name, or None if it gets none."""
    uplink = await find_host_uplink(intent.store)
    if uplink is None or network.is_internal or network.physical is not None:
        return None
    await egress.connect(intent, network, router=None, external=uplink.id)
    return f"{uplink.project}/{uplink.name}"


async def _unpublish_all(intent: Intent, network: Network) -> Sequence[Publication]:
    """Unpublish the ports that are forwarded into a network, and return them."""
    services = {service.id for service in await intent.services.list(network=network.id)}
    every = await intent.published.list()
    inbound = [
        publication
        for publication in every
        if publication.port_network == network.id or publication.service in services
    ]
    of_hosts = [publication for publication in inbound if publication.floating is None]
    await intent.published.unpublish_all([publication.id for publication in of_hosts])
    return of_hosts


async def _publish_again(intent: Intent, moved: Sequence[Publication], external: str | None) -> None:
    """Publish running containers' ports on their new external network."""
    for publication in moved if external is not None else ():
        name = None if publication.name == publication.id else publication.name
        number = PortNumber(
            publication.public_number,
            publication.target_port,
            publication.protocol,
            listen=publication.listen,
            is_bound=publication.is_bound,
            routed_from=publication.routed_from,
        )
        await intent.published.publish(
            number,
            name=name,
            network=external,
            port=publication.port,
            service=publication.service,
            host=publication.host,
        )


async def _has_own_router(intent: Intent, network: Network) -> bool:
    routers = await routers_on(intent.store, network.id)
    return any(router.name == egress.own_router(network) for router in routers)


def beside_swarm(prefix: str) -> range:
    """Return the numbers of the addresses that a swarm leaves to Plait: the last eighth of its subnet."""
    subnet = checks.prefix(prefix)
    broadcast = int(subnet.broadcast_address)
    return range(broadcast + 1 - max(2, subnet.num_addresses // 8), broadcast)


async def propose_prefix(
    version: int,
    taken: AbstractSet[str],
    chance: random.Random,
    links: HostLinks,
    view: View | None = None,
    *,
    length: int | None = None,
) -> str:
    """Return a prefix beside those taken that this host does not reach otherwise. Raises Invalid, OSError."""
    hosts = () if view is None else view.all(LiveHost)
    of_hosts = [at for host in hosts for at in (host.vtep, *host.addresses)]
    return choose_prefix(version, taken, await links.reached(), chance, of_hosts, length=length)


def choose_prefix(
    version: int,
    taken: AbstractSet[str],
    reached: Sequence[Reached],
    chance: random.Random,
    of_hosts: Sequence[str] = (),
    *,
    length: int | None = None,
) -> str:
    """Return a prefix for a new network that no other network here has; each call proposes another one.

    IPv6: a /64 with a random global id (RFC 4193, section 3.2), which is unique. IPv4: a /24 outside of
    all that the host has routes to or, where these cover everything (as a VPN's do), outside of its links.
    A range with one of the addresses `of_hosts` comes last, because a provider's network may have more
    subnets there, behind the default route. `length` replaces 64 or 24. Raises Invalid if there is none.
    """
    length = _USUAL_LENGTH[version] if length is None else length
    if length not in (lengths := _LENGTHS[version]):
        raise Invalid(
            f"no private IPv{version} prefix of length {length} can be chosen",
            f"choose a length from {lengths[0]} to {lengths[-1]}, or name the prefix",
        )
    if version == 6:
        return str(ipaddress.IPv6Network((0xFD << 120 | chance.getrandbits(40) << 80, length)))
    bits = max(_BLOCK_BITS, 32 - length)
    ranges = sorted(CHOSEN_V4, key=lambda block: any(ipaddress.ip_address(at) in block for at in of_hosts))
    for avoided in (reached, [route for route in reached if route.is_on_link]):
        used = [*taken, *of_hosts, *(route.prefix for route in avoided)]
        for chosen_from in ranges:
            if chosen_from.prefixlen <= length and (free := _free_blocks(chosen_from, used, bits)):
                return str(ipaddress.IPv4Network((chance.choice(free) << bits, length)))
    on_link = [
        f"{route.prefix} by {route.device}" for route in reached if route.is_on_link and "." in route.prefix
    ]
    raise Invalid(
        f"no private IPv4 prefix is left for a new network, because this host reaches {', '.join(on_link)}",
        "choose one with --subnet",
    )


def _free_blocks(chosen_from: ipaddress.IPv4Network, used: Iterable[str], bits: int) -> list[int]:
    """Return the numbers of a range's blocks of 2**`bits` addresses that overlap nothing that is used."""

    def first_and_last(prefix: ipaddress.IPv4Network) -> tuple[int, int]:
        return int(prefix.network_address) >> bits, int(prefix.broadcast_address) >> bits

    first, last = first_and_last(chosen_from)
    free = set(range(first, last + 1))
    for prefix in map(ipaddress.ip_network, used):
        if isinstance(prefix, ipaddress.IPv4Network):
            begin, end = first_and_last(prefix)
            free.difference_update(range(max(begin, first), min(end, last) + 1))
    return sorted(free)
