"""Whether endpoints have egress to an external network, through a router on their subnet or behind it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from plait.intent.errors import IntentError
from plait.intent.lookup.router_checks import PlannedRouters
from plait.model.codec import decode
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.model.routing.routers import Router, RouterInterface
from plait.model.routing.topology import span
from plait.model.services import Service
from plait.model.view.packet_path import no_router_on
from plait.store import keys
from plait.store.api import Compare, Store
from plait.store.reads import Items, as_read, below, decode_all, read_all, read_below


@dataclass(frozen=True, slots=True)
class EgressRouters:
    """The routers on the network of a port or a service, and their gateways.

    If several routers have egress, `preferred` is chosen, or else the first in `interfaces`.
    """

    thing: Port | Service
    external: Network
    inside: Network | None
    """The network of the port or service."""
    interfaces: Sequence[RouterInterface]
    routers: Mapping[str, Router]
    items: Items
    behind: Sequence[tuple[RouterInterface, str]] = ()
    """The interfaces that the gateway of another router serves, each with that router."""
    preferred: str | None = None

    def has(self, fixed: FixedAddress) -> bool:
        """Whether packets from this address reach the external network, and replies return."""
        return self._at(fixed) is not None

    def router(self, fixed: FixedAddress) -> Router:
        """The one by which this address of it leaves. Raises as `check`."""
        found = self._at(fixed)
        if found is None:
            raise IntentError(*self._missing(fixed))
        return self.routers[found]

    def check(self, fixed: FixedAddress) -> Compare:
        """Return compares that hold while there is egress. Raises IntentError, with the command to fix it."""
        return as_read(self.items, keys.router(self.router(fixed).id))

    def _at(self, fixed: FixedAddress) -> str | None:
        ways = (*((each, each.router) for each in self.interfaces), *self.behind)
        leading = [id for each, id in ways if each.subnet == fixed.subnet and self._leads_there(id)]
        return self.preferred if self.preferred in leading else next(iter(leading), None)

    def _leads_there(self, id: str) -> bool:
        router = self.routers.get(id)
        return (
            router is not None and router.gateway is not None and router.gateway.network == self.external.id
        )

    def _missing(self, fixed: FixedAddress) -> tuple[str, str]:
        """Return the problem and its remedy."""
        called = self.external.name
        whose = f"{self.thing.kind} {self.thing.name!r}"
        problem = f"no router connects address {fixed.address} of {whose} to network {called!r}"
        if self.inside is not None and self.inside.is_internal:
            return problem, ": ".join(no_router_on(self.inside))
        for interface in self.interfaces:
            router = self.routers.get(interface.router)
            if router is not None and self._leads_there(router.id):
                command = f"plait router interface add {router.name} {fixed.subnet}"
                return (
                    problem,
                    f"'{command}' attaches its subnet to router {router.name!r}, which has that gateway",
                )
        for interface in self.interfaces:
            router = self.routers.get(interface.router)
            if router is None or interface.subnet != fixed.subnet:
                continue
            if router.gateway is None:
                return (
                    problem,
                    f"'plait router set-gateway {router.name} {called}' connects {router.name!r} to it",
                )
            return (
                f"{problem}: router {router.name!r} has its gateway on another network",
                f"choose that network, or run 'plait router unset-gateway {router.name}' first",
            )
        return (
            problem,
            f"'plait router interface add ROUTER {fixed.subnet}' and "
            f"'plait router set-gateway ROUTER {called}' connect a router to both",
        )


async def read_egress_routers(
    store: Store, thing: Port | Service, external: Network, *, preferred: str | None = None
) -> EgressRouters:
    """Read the current state; in two requests, unless the network has several routers or static routes."""
    interfaces = await read_below(store, RouterInterface, keys.router_on_network.prefix(thing.network))
    own = keys.network(thing.network)
    items = await read_all(store, [own, *{keys.router(each.router) for each in interfaces}])
    routers = {each.id: each for each in decode_all(Router, below(items, keys.ROUTERS))}
    behind: Sequence[tuple[RouterInterface, str]] = ()
    if any(each.routes for each in routers.values()):
        behind = (await PlannedRouters(store).topology(routers)).routed_out(thing.network)
        items = {**items, **await read_all(store, sorted({keys.router(id) for _, id in behind}))}
        routers = {each.id: each for each in decode_all(Router, below(items, keys.ROUTERS))}
    inside = decode(Network, items[own].value) if own in items else None
    # Endpoints answer by their subnet's gateway, so that router comes first.
    subnets = await read_below(store, Subnet, keys.subnet.prefix(thing.network)) if len(routers) > 1 else ()
    gateways = {each.gateway for each in subnets}
    ordered = sorted(interfaces, key=lambda each: (each.address not in gateways, each.router))
    return EgressRouters(thing, external, inside, ordered, routers, items, behind, preferred)


async def shared_address(store: Store, port: Port, inside: str) -> FixedAddress:
    """Return an address pair of a port with its subnet. Raises IntentError if it is in none."""
    for subnet in await read_below(store, Subnet, keys.subnet.prefix(port.network)):
        if span(subnet.prefix).covers(span(inside)):
            return FixedAddress(subnet.id, inside)
    raise IntentError(
        f"no subnet of the network of port {port.name!r} has the address {inside}",
        "choose an address of a subnet whose router has a gateway",
    )


def address_of(port: Port, version: int, inside: str | None) -> FixedAddress:
    """The address of the port that is `inside` (canonical), or else its first of a family (4 or 6).

    Raises IntentError.
    """
    has = ", ".join(port.ips) or "none"
    for fixed in port.addresses:
        if fixed.address == inside or (inside is None and (":" in fixed.address) == (version == 6)):
            return fixed
    if inside is not None:
        raise IntentError(f"port {port.name!r} has no address {inside}", f"choose one that it has: {has}")
    raise IntentError(
        f"port {port.name!r} has no IPv{version} address, but {has}",
        f"choose an external address of its family, or 'plait port address add {port.name}' gives it one",
    )
