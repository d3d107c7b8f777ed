"""Whether endpoints' packets find a way to an external network: by a router on their subnet."""

from collections.abc import Iterable

from plait.intent.errors import IntentError
from plait.intent.lookup import names
from plait.model.codec import decode
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.model.routers import Router, RouterInterface
from plait.model.services import Service
from plait.model.topology import span
from plait.model.view.way import no_router_on
from plait.store import keys
from plait.store.api import Compare, Item, KeyAt, Store


class WayOut:
    """The routers on the network of a port or a service, and where they lead."""

    def __init__(
        self,
        thing: Port | Service,
        external: Network,
        interfaces: Iterable[RouterInterface],
        routers: dict[str, Item],
        *,
        inside: Network | None = None,
    ) -> None:
        """`inside`: the thing's own network."""
        self._inside = inside
        self._thing = thing
        self._external = external
        self._interfaces = sorted(interfaces, key=lambda each: each.router)
        self._items = routers
        self._routers = {id: decode(Router, item.value) for id, item in routers.items()}

    def has(self, fixed: FixedAddress) -> bool:
        """Whether what this address of it sends finds out, and answers find back."""
        return self._at(fixed) is not None

    def router(self, fixed: FixedAddress) -> Router:
        """The one by which this address of it leaves. Raises as `check`."""
        found = self._at(fixed)
        if found is None:
            raise IntentError(*self._missing(fixed))
        return self._routers[found]

    def check(self, fixed: FixedAddress) -> Compare:
        """Raises IntentError, with the command that mends it, if there is no way; else what keeps it so."""
        router = self.router(fixed).id
        return KeyAt(keys.router(router), self._items[router].revision)

    def _at(self, fixed: FixedAddress) -> str | None:
        on_subnet = (each.router for each in self._interfaces if each.subnet == fixed.subnet)
        return next((id for id in on_subnet if self._leads_there(id)), None)

    def _leads_there(self, id: str) -> bool:
        router = self._routers.get(id)
        return (
            router is not None and router.gateway is not None and router.gateway.network == self._external.id
        )

    def _missing(self, fixed: FixedAddress) -> tuple[str, str]:
        """The problem and the way out."""
        called = self._external.name
        whose = f"{self._thing.kind} {self._thing.name!r}"
        problem = f"no router leads from address {fixed.address} of {whose} to network {called!r}"
        if self._inside is not None and self._inside.is_internal:
            return problem, ": ".join(no_router_on(self._inside))
        for interface in self._interfaces:
            router = self._routers.get(interface.router)
            if router is not None and self._leads_there(router.id):
                command = f"plait router interface add {router.name} {fixed.subnet}"
                return problem, f"'{command}' puts router {router.name!r}, which does, on its subnet"
        for interface in self._interfaces:
            router = self._routers.get(interface.router)
            if router is None or interface.subnet != fixed.subnet:
                continue
            if router.gateway is None:
                return (
                    problem,
                    f"'plait router set-gateway {router.name} {called}' makes {router.name!r} do it",
                )
            return (
                f"{problem}: router {router.name!r} leads elsewhere",
                f"choose that network, or 'plait router unset-gateway {router.name}' comes first",
            )
        return (
            problem,
            f"'plait router interface add ROUTER {fixed.subnet}' and "
            f"'plait router set-gateway ROUTER {called}' make one do it",
        )


async def read_way_out(store: Store, thing: Port | Service, external: Network) -> WayOut:
    """As things stand, in two reads."""
    found = (await store.snapshot(keys.routers_on_network_prefix(thing.network))).items
    interfaces = [decode(RouterInterface, item.value) for item in found.values()]
    ids = dict.fromkeys(each.router for each in interfaces)
    own = keys.network(thing.network)
    items = await names.read_all(store, [own, *(keys.router(id) for id in ids)])
    routers = {id: items[keys.router(id)] for id in ids if keys.router(id) in items}
    inside = decode(Network, items[own].value) if own in items else None
    return WayOut(thing, external, interfaces, routers, inside=inside)


async def shared_address(store: Store, port: Port, inside: str) -> FixedAddress:
    """Return an address pair of a port with its subnet. Raises IntentError if it is in none."""
    found = (await store.snapshot(keys.subnet_prefix(port.network))).items
    for subnet in (decode(Subnet, item.value) for item in found.values()):
        if span(subnet.prefix).covers(span(inside)):
            return FixedAddress(subnet.id, inside)
    raise IntentError(
        f"no subnet of the network of port {port.name!r} has the address {inside}",
        "choose an address of a subnet that a router leads out",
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
        f"choose an address of its family outside, or 'plait port address add {port.name}' gives it one",
    )
