"""Routers, with their interfaces, peers, gateways and routes."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Self

from plait.fields import table
from plait.fields.routers import RouterFields
from plait.fields.table import REQUIRED, option
from plait.intent import Intent
from plait.manifest.kinds.networks import (
    NetworkObject,
    NumberedObject,
    SubnetObject,
    find_subnets,
)
from plait.manifest.kinds.objects import Entities, ManifestObject, ObjectIndex, ObjectKey, covers, external
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import Subnet
from plait.model.external import V6Way
from plait.model.routers import Peering, Router, RouterInterface


@dataclass(frozen=True, kw_only=True)
class RouterObject(RouterFields, NumberedObject):
    """A router, computed on every host."""

    kind, section = "router", "routers"
    entity, collection = Router, "routers"

    async def create(self, intent: Intent) -> None:
        await intent.routers.create(self.name, vni=self.vni)
        await self.update(intent, type(self)(name=self.name, vni=self.vni))

    async def update(self, intent: Intent, before: Self) -> None:
        if changes := self._changes(before):
            await intent.routers.set(self.name, **changes)


@dataclass(frozen=True, kw_only=True)
class InterfaceObject(ManifestObject):
    """A subnet that the router is on."""

    kind, section, part_of, shorthand = "interface", "interfaces", "router", "subnet"
    entity = RouterInterface

    network: str = option(
        "", "Network; without a subnet, all of its subnets.", table.name, refers_to="network"
    )
    subnet: str = option(
        "", "Subnet by name or prefix, or a network for all of its subnets.", stored="prefix"
    )
    address: str | None = option(None, "Address of the router [the subnet's gateway].", table.address)
    mac: str | None = option(None, "MAC of the router there [a free one].", checks.mac, is_chosen=True)

    @property
    def label(self) -> str:
        return f"{self.subnet} in {self.network}"

    def _references(self) -> Iterator[tuple[ObjectKey, str]]:
        yield from super()._references()
        yield ObjectKey(SubnetObject.kind, self.subnet, self.network), "subnet"

    def claims(self) -> Iterable[tuple[str, str]]:
        return () if self.address is None else ((self.network, self.address),)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for router, each in cls._records(entities):
            is_gateway = each.address == entities.get(Subnet, each.subnet).gateway
            yield cls.of(each, entities, owner=router, address=None if is_gateway else each.address)

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        networks = [self.network] if self.network else world.section(NetworkObject)
        found = find_subnets(world, networks, self.subnet)
        found = [each for each in found if each.key in world.stated] or found
        if len(found) > 1:
            owners = " and ".join(sorted(each.owner for each in found))
            raise Invalid(f"subnet {self.subnet} is in networks {owners}: name the network, too")
        if not found and not (self.network and self.subnet):
            found = list(world.section(SubnetObject, self.network or self.subnet).values())
        if not found:
            missing = repr(self.subnet) if self.subnet else f"in network {self.network!r}"
            raise Invalid(f"there is no subnet {missing}: name a subnet, or a network that has some")
        return [replace(self, network=each.owner, subnet=each.prefix) for each in found]

    def canonical(self, world: ObjectIndex) -> Self:
        subnet = world.section(SubnetObject, self.network)[self.subnet]
        return replace(self, address=None) if self.address == subnet.gateway_address else self

    async def create(self, intent: Intent) -> None:
        (subnet,) = (each for each in await intent.subnets.list(self.network) if each.prefix == self.subnet)
        await intent.interfaces.add(self.owner, subnet.id, address=self.address, mac=self.mac)

    async def delete(self, intent: Intent) -> None:
        await intent.interfaces.remove(self.owner, self.subnet)


@dataclass(frozen=True, kw_only=True)
class PeerObject(ManifestObject):
    """A router that this one is joined to, once both name each other."""

    kind, section, part_of, shorthand = "peer", "peers", "router", "router"
    entity = Peering

    router: str = option(
        REQUIRED, "The other router: NAME or PROJECT/NAME.", refers_to="router", stored="peer"
    )

    async def create(self, intent: Intent) -> None:
        await intent.peerings.add(self.owner, self.router)

    async def delete(self, intent: Intent) -> None:
        await intent.peerings.remove(self.owner, self.router)


@dataclass(frozen=True, kw_only=True)
class GatewayObject(ManifestObject):
    """The router's gateway to an external network."""

    kind, section, part_of, shorthand = "gateway", "gateway", "router", "network"
    is_single = True

    network: str = option(REQUIRED, table.EXTERNAL, refers_to="network")
    snat: bool = option(True, "Whether IPv4 egress without a floating IP uses SNAT.")
    v6: V6Way | None = option(None, "IPv6 egress [routed, but NAT66 for unique local addresses].")
    via_hosts: tuple[str, ...] = option(
        (), "Gateway hosts, best first [each host does its own SNAT].", table.name, stored="hosts"
    )
    addresses: tuple[str, ...] = option(
        (),
        "External addresses, with gateway hosts [free ones].",
        table.address,
        is_chosen=True,
        follows=("network",),
    )
    mac: str | None = option(
        None, "External MAC, with gateway hosts [a free one].", checks.mac, is_chosen=True
    )

    @property
    def label(self) -> str:
        return ""

    def claims(self) -> Iterable[tuple[str, str]]:
        return [(self.network, each) for each in self.addresses]

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for router in entities.own(Router):
            if (gateway := router.gateway) is not None:
                v6 = gateway.v6 if gateway.v6_local is None else None
                addresses = tuple(each.address for each in gateway.addresses)
                yield cls.of(gateway, entities, owner=router.name, v6=v6, addresses=addresses)

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        return (replace(self, network=external(self.network, world)),)

    def inheritance(self, wanted: Self, world: ObjectIndex) -> Self:
        return self if wanted.via_hosts else replace(self, addresses=(), mac=None)

    async def create(self, intent: Intent) -> None:
        await intent.gateways.set(
            self.owner,
            self.network,
            snat=self.snat,
            v6=self.v6,
            hosts=self.via_hosts,
            addresses=self.addresses,
            mac=self.mac,
        )

    async def delete(self, intent: Intent) -> None:
        await intent.gateways.unset(self.owner)


@dataclass(frozen=True, kw_only=True)
class RouteObject(ManifestObject):
    """A static route."""

    kind, section, part_of = "route", "routes", "router"
    is_whole = True

    prefix: str = option(REQUIRED, "Destination, or default.")
    next_hops: tuple[str, ...] = option((), "Next hops, which share the load.", table.address)
    via: str | None = option(None, "Peer router to forward to: NAME or PROJECT/NAME.", refers_to="router")

    @property
    def label(self) -> str:
        return self.prefix

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        return (replace(self, prefix=str(spelling.destination(self.prefix, self.next_hops))),)

    def leaves_by(self, interface: InterfaceObject) -> bool:
        return self.owner == interface.owner and any(covers(interface.subnet, hop) for hop in self.next_hops)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for router in entities.own(Router):
            for route in router.routes:
                via = route.router and entities.name(Router, route.router)
                yield cls(owner=router.name, prefix=route.destination, next_hops=route.next_hops, via=via)

    async def create(self, intent: Intent) -> None:
        await intent.routes.add(self.owner, self.prefix, next_hops=self.next_hops, via=self.via)

    async def delete(self, intent: Intent) -> None:
        await intent.routes.remove(self.owner, self.prefix)
