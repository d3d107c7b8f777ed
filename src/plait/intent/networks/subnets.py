"""Subnets: prefixes of a network that its ports' addresses come from.

Every change of a network's subnets writes the network's record again, as it is. So a change that depends on
the subnets compares one revision, and of two overlapping new subnets only one can succeed.

A subnet grows in place: it keeps its id, so its ports keep their addresses.
"""

from collections.abc import Sequence
from typing import Unpack

import msgspec
from msgspec import UNSET, UnsetType

from plait.intent.commit import spares
from plait.intent.commit.transactions import Failed, Plan, carry_out, gone, plan_creation, updated
from plait.intent.errors import Clash, InUse, NotFound, Taken, counted
from plait.intent.external.snat_addresses import is_exit, leave_subnet, leaving
from plait.intent.lookup import listing, names
from plait.intent.lookup.network_view import NetworkView, load, load_subnet, touched
from plait.intent.lookup.physical_networks import check_place, default_settings, refuse_host_uplink
from plait.intent.lookup.router_checks import PlannedRouters, refuse_reached
from plait.intent.networks.subnet_options import FIRST_ADDRESS, EndpointSettings, fields
from plait.intent.networks.subnet_options import check as check_settings
from plait.intent.objects import NamedObjects, given
from plait.intent.ports.address_pairs import refuse_covered
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import Network, Port, Subnet
from plait.model.networks import addresses
from plait.model.networks.host_address import refuse_reserved
from plait.model.routing.routers import RouterInterface
from plait.model.routing.topology import span
from plait.store import keys
from plait.store.api import Compare, KeyAt, PrefixUnchanged, Put, Store, Write
from plait.store.kinds import records_of
from plait.store.reads import read_below


class Subnets(NamedObjects[Subnet]):
    """The subnets of one project."""

    kind = Subnet

    async def create(
        self,
        network: str,
        prefix: str,
        *,
        name: str | None = None,
        gateway: str | None = FIRST_ADDRESS,
        pool: tuple[str, str] | None = None,
        title: str = "",
        physical: str | None = None,
        ipam: str | None = None,
        **settings: Unpack[EndpointSettings],
    ) -> Subnet:
        """A new subnet of `network` (name or id); `gateway` None reserves none. Addresses are chosen from
        `pool`: its first and last. `physical`: the only physical network of several
        where it is. `ipam`: see `Subnet`. `settings`: see `subnet_options.py`.

        Raises NotFound (network), Taken (overlap, name), Clash (a router with its gateway on this external
        network is on such a subnet inside), Invalid.
        """

        async def make(failed: Failed) -> Plan[Subnet]:
            await self._refuse_taken(name, failed)
            view = await load(self.store, self.project, network)
            subnet = make_subnet(view.network, prefix, name=name, gateway=gateway, pool=pool, **settings)
            subnet = msgspec.structs.replace(subnet, title=title, physical=physical, ipam=ipam)
            place = await check_place(self.store, subnet, view)
            check_overlap(subnet, view.network, view.subnets)
            _refuse_gateways_of_others(subnet, view)
            reached = await refuse_reached(self.store, view.network, subnet)
            for what, address in (("gateway", subnet.gateway), ("resolver", subnet.resolver)):
                if address is not None and address != subnet.port_gateway:
                    await refuse_covered(self.store, view, checks.ip(address), f"the {what} {address}")
            return plan_creation(subnet, view.unchanged, *reached, *place, writes=[touched(view.network)])

        return await carry_out(self.store, make, f"subnet {prefix}")

    async def list(self, network: str | None = None) -> list[Subnet]:
        """All of the project or of one network, by network and prefix."""
        return await listing.subnets(self.store, self.project, network=network)

    async def set(
        self,
        ref: str,
        *,
        name: str | UnsetType = UNSET,
        prefix: str | UnsetType = UNSET,
        gateway: str | UnsetType | None = UNSET,
        pool: tuple[str, str] | UnsetType | None = UNSET,
        title: str | UnsetType = UNSET,
        physical: str | UnsetType | None = UNSET,
        ipam: str | UnsetType | None = UNSET,
        **settings: Unpack[EndpointSettings],
    ) -> Subnet:
        """Change the given settings; ports keep addresses from an earlier pool. `prefix`: a wider one.

        Raises NotFound, Taken (name; a port has the gateway or resolver), InUse (a router has the gateway, or
        a port an address that the ipv6 mode would not give it), Invalid.
        """
        changes = given({"physical": physical, "ipam": ipam}) | fields(settings)

        async def make(failed: Failed) -> Plan[Subnet]:
            before, view = await load_subnet(self.store, self.project, ref)
            after = before if prefix is UNSET else msgspec.structs.replace(before, prefix=_prefix(prefix))
            after = msgspec.structs.replace(after, **given({"name": name, "title": title}))
            if gateway is not UNSET:
                after = msgspec.structs.replace(after, gateway=_gateway(gateway, after.prefix))
            if pool is not UNSET:
                after = msgspec.structs.replace(after, pool=_pool(pool, after.prefix))
            after = msgspec.structs.replace(after, **changes)
            check_settings(after)
            if after.name != before.name:
                await self._refuse_taken(after.name, failed)
            compares, writes = updated(before, after, view.revisions[before.id])
            if after.prefix != before.prefix:
                check_overlap(after, view.network, tuple(each for each in view.subnets if each != before))
                _refuse_gateways_of_others(after, view)
                conditions, of_routers = await plan_growth(self.store, before, after, view)
                compares, writes = [*compares, *conditions], [*writes, *of_routers]
            if after.physical != before.physical:
                compares.extend(await check_place(self.store, after, view))
            if (after.gateway, after.has_gateway_port) != (before.gateway, before.has_gateway_port):
                compares.extend(await self._check_gateway(before, after, view))
            if after.resolver != before.resolver:
                compares.extend(await self._check_resolver(after, view))
            if after.is_autonomous and not before.is_autonomous:
                compares.append(await self._check_autonomous(after))
            return Plan(after, (view.unchanged, *compares), (*writes, touched(view.network)))

        return await carry_out(self.store, make, f"subnet {ref!r}")

    async def delete(self, ref: str, *, missing_is_fine: bool = False) -> Subnet | None:
        """Remove a subnet that no port has an address of.

        Raises InUse, and NotFound unless `missing_is_fine`.
        """
        spare_keys: list[str] = []

        async def make(failed: Failed) -> Plan[tuple[Subnet, bool] | None]:
            try:
                subnet, view = await load_subnet(self.store, self.project, ref)
            except NotFound:
                if missing_is_fine:
                    return Plan(None)
                raise
            interface = next((each for each in view.interfaces if each.subnet == subnet.id), None)
            if interface is not None:
                router = await self._router_of(interface)
                raise InUse(
                    f"subnet {subnet.prefix} is joined to {router}",
                    f"run 'plait router interface remove {interface.router} {subnet.prefix}' first",
                )
            await refuse_docked(self.store, subnet)
            claims = await self.store.snapshot(keys.address.prefix(subnet.id))
            held = {key: item.value for key, item in claims.items.items() if not is_exit(item.value)}
            if held:
                address, holder = next((key.rpartition("/")[2], owner) for key, owner in held.items())
                who, count = await names.describe_port(self.store, holder), counted(len(held), "address")
                raise InUse(
                    f"subnet {subnet.prefix} has {count} in use ({address} by {who})",
                    "delete these ports first" if view.network.physical is None else "delete these first",
                )
            spare_keys[:] = spares.spares_among(claims.items).values()
            exits = await leaving(self.store, subnet) if len(claims.items) > len(spare_keys) else None
            compares: tuple[Compare, ...] = (
                view.unchanged,
                KeyAt(keys.subnet(subnet.network, subnet.id), view.revisions[subnet.id]),
                PrefixUnchanged(keys.address.prefix(subnet.id), claims.revision),
                *(() if exits is None else exits.compares),
            )
            removed = gone((*records_of(subnet), keys.cursor(subnet.id)))
            writes = (*removed, touched(view.network), *(() if exits is None else exits.writes))
            return Plan((subnet, exits is not None and not exits.are_all), compares, writes)

        outcome = await carry_out(self.store, make, f"subnet {ref!r}")
        if outcome is None:
            return None
        subnet, has_more = outcome
        await spares.release(self.store, spare_keys)
        if has_more:
            await leave_subnet(self.store, subnet)
        return subnet

    async def _check_gateway(self, before: Subnet, after: Subnet, view: NetworkView) -> Sequence[Compare]:
        """Return compares that hold while no router or port prevents another gateway. Raises InUse, Taken."""
        interfaces = [each for each in view.interfaces if each.subnet == before.id]
        at = next((each for each in interfaces if each.address == before.gateway), None)
        if at is not None and after.gateway != before.gateway:
            router = await self._router_of(at)
            raise InUse(
                f"{router} has the gateway {before.gateway} of subnet {before.prefix}",
                f"run 'plait router interface remove {at.router} {before.prefix}' first",
            )
        is_routers = any(each.address == after.gateway for each in interfaces)
        if after.gateway is None or after.has_gateway_port or is_routers:
            return []
        return await self._check_free(after, after.gateway, "gateway", view)

    async def _check_resolver(self, after: Subnet, view: NetworkView) -> Sequence[Compare]:
        """Return compares that hold while the resolver is free, or the gateway. Raises Taken."""
        if after.resolver is None or after.resolver == after.gateway:
            return []
        for each in view.interfaces:
            if (each.subnet, each.address) == (after.id, after.resolver):
                router = await self._router_of(each)
                raise Taken(f"{router} has the address {after.resolver}", "choose another resolver")
        return await self._check_free(after, after.resolver, "resolver", view)

    async def _check_free(
        self, subnet: Subnet, address: str, what: str, view: NetworkView
    ) -> Sequence[Compare]:
        """Return compares that hold while `address` is free to be the subnet's `what`. Raises Taken."""
        await refuse_covered(self.store, view, checks.ip(address), f"the {what} {address}")
        key, way_out = keys.address(subnet.id, address), f"choose another {what}, or delete the port"
        return [await names.refuse_claimed(self.store, key, f"address {address}", way_out)]

    async def _check_autonomous(self, subnet: Subnet) -> Compare:
        """Return a compare that holds while all ports have the address of their MAC. Raises InUse."""
        space = keys.address.prefix(subnet.id)
        claims = await self.store.snapshot(space)
        for port in await read_below(self.store, Port, keys.port.prefix(subnet.network)):
            for fixed in port.addresses:
                if fixed.subnet == subnet.id and fixed.address != addresses.autonomous(subnet, port.mac):
                    raise InUse(
                        f"port {port.name!r} has the address {fixed.address}, which ipv6 mode "
                        f"{subnet.ipv6_mode} would not give it",
                        "remove that address first, or create another subnet",
                    )
        return PrefixUnchanged(space, claims.revision)

    async def _router_of(self, interface: RouterInterface) -> str:
        return await names.describe_port(self.store, interface.router.encode())


def _refuse_gateways_of_others(subnet: Subnet, view: NetworkView) -> None:
    """Raises Taken if a router has one of the addresses as another subnet's gateway."""
    prefix = checks.prefix(subnet.prefix)
    for interface in view.interfaces:
        if interface.subnet != subnet.id and checks.ip(interface.address) in prefix:
            raise Taken(
                f"prefix {prefix} covers {interface.address}, the gateway of subnet {interface.prefix}",
                "choose another prefix",
            )


def make_subnet(
    network: Network,
    prefix: str,
    *,
    name: str | None,
    gateway: str | None,
    pool: tuple[str, str] | None = None,
    **settings: Unpack[EndpointSettings],
) -> Subnet:
    """A subnet of `network` with a new id, in canonical form. Raises Invalid."""
    id = names.new_id(network.id)
    canonical = _prefix(prefix)
    subnet = Subnet(
        id=id,
        name=id if name is None else name,
        network=network.id,
        prefix=canonical,
        gateway=_gateway(gateway, canonical),
        project=network.project,
        pool=_pool(pool, canonical),
        **{**default_settings(network), **fields(settings)},
    )
    check_settings(subnet)
    return subnet


def _prefix(prefix: str) -> str:
    """Return the canonical prefix of a subnet. Raises Invalid."""
    parsed = spelling.subnet(prefix)
    if parsed.network_address.is_unspecified:
        raise Invalid(
            f"prefix {parsed} has addresses that no endpoint can have", "choose one like 10.0.0.0/24"
        )
    if parsed.version == 6 and parsed.is_link_local:
        raise Invalid(f"prefix {parsed} is link-local", "choose one that is routed, like fd00::/64")
    canonical = str(parsed)
    refuse_reserved(canonical, "prefix")
    return canonical


def _gateway(requested: str | None, prefix: str) -> str | None:
    """Return the canonical gateway. Raises Invalid for the first and last address of an IPv4 prefix."""
    if requested is None:
        return None
    parsed = checks.prefix(prefix)
    if requested == FIRST_ADDRESS:
        return addresses.default_gateway(parsed)
    gateway = spelling.address(requested, "gateway")
    refuse_reserved(str(gateway), "gateway")
    # By IPv6 that address is every router's (RFC 4291, section 2.6.1).
    if parsed.version == 4 and addresses.is_reserved(gateway, parsed):
        what = "network's own" if gateway == parsed.network_address else "broadcast"
        raise Invalid(
            f"gateway {gateway} is the {what} address of {prefix}", "choose another, or leave it out"
        )
    return str(gateway)


def _pool(requested: tuple[str, str] | None, prefix: str) -> tuple[str, str] | None:
    """In canonical form. Raises Invalid."""
    if requested is None:
        return None
    first, last = checks.pool(*requested, within=checks.prefix(prefix))
    return str(first), str(last)


def check_overlap(subnet: Subnet, network: Network, others: tuple[Subnet, ...]) -> None:
    """Raises Taken if another subnet of the same network shares an address (of another, that is normal)."""
    other = addresses.overlapping(checks.prefix(subnet.prefix), others)
    if other is not None:
        called = "" if other.name == other.id else f" {other.name!r}"
        raise Taken(
            f"subnet {subnet.prefix} overlaps subnet{called} {other.prefix} of network {network.name!r}",
            "choose another prefix, or another network",
        )


async def plan_growth(
    store: Store, before: Subnet, after: Subnet, view: NetworkView
) -> tuple[list[Compare], list[Write]]:
    """Return the compares of a wider prefix, and the writes of the routers on the subnet.

    Raises Invalid, InUse (Docker has the subnet), Clash (a router would reach subnets that overlap).
    """
    if not span(after.prefix).covers(span(before.prefix)):
        raise Invalid(
            f"prefix {after.prefix} does not contain {before.prefix}, and a subnet can only grow",
            "choose a shorter prefix, or create another subnet",
        )
    refuse_host_uplink(view.network, "a wider subnet", "leave its subnets as they are")
    compares = [await refuse_docked(store, before), *await refuse_reached(store, view.network, after)]
    planned, roots = PlannedRouters(store), set()
    writes: list[Write] = []
    for old in (each for each in view.interfaces if each.subnet == before.id):
        state, new = await planned.router(old.router), msgspec.structs.replace(old, prefix=after.prefix)
        if any(route.destination == after.prefix for route in state.router.routes):
            raise Clash(f"router {state.router.name!r} has a route for {after.prefix}", "remove it first")
        interfaces = tuple(new if each.subnet == before.id else each for each in state.interfaces)
        planned.put(msgspec.structs.replace(state, interfaces=interfaces))
        await planned.read_peers(state)
        roots |= {old.router, *planned.joined(old.router)}
        present = records_of(old)
        writes += (Put(key, value) for key, value in records_of(new).items() if value != present[key])
    compares += await planned.check(roots, leading=roots, project=before.project)
    return compares, [*writes, *planned.touched(roots)]


async def refuse_docked(store: Store, subnet: Subnet) -> Compare:
    """Return a compare that holds while no Docker network has the subnet. Raises InUse."""
    found = await store.snapshot(keys.docked.prefix(subnet.network))
    for item in found.items.values():
        host, *subnets = item.value.decode().split()
        if subnet.id in subnets:
            raise InUse(
                f"subnet {subnet.prefix} is in a Docker network of host {host!r}",
                "run 'docker network rm' there first",
            )
    return PrefixUnchanged(keys.docked.prefix(subnet.network), found.revision)
