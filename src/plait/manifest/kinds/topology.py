"""Networks with their subnets, and routers with their interfaces, peers, gateways and routes."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Self

from plait.fields import table
from plait.fields.networks import NetworkFields
from plait.fields.routers import RouterFields
from plait.fields.subnets import NO_GATEWAY, SubnetFields
from plait.fields.table import REQUIRED, option, settings_of
from plait.intent import Intent
from plait.intent.networks.qos import QosTarget
from plait.intent.networks.subnet_options import FIRST_ADDRESS
from plait.intent.ports.dhcp_options import check_options, option_text, parse_option
from plait.manifest.kinds.objects import (
    Entities,
    ManifestObject,
    NamedObject,
    ObjectIndex,
    ObjectKey,
    covers,
    differing,
    external,
    qos_change,
)
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import Ipv6Mode, Network, Subnet
from plait.model.networks import addresses
from plait.model.networks.segments import place_of, segment_of
from plait.model.routing.external import V6Egress
from plait.model.routing.routers import Peering, Router, RouterInterface


@dataclass(frozen=True, kw_only=True)
class NumberedObject(NamedObject):
    """A network or a router."""

    if TYPE_CHECKING:
        # The table of the subclass declares them, in their places among the fields of files.
        vni: int | None
        qos: table.Limits

    def claims(self) -> Iterable[tuple[str, str]]:
        return () if self.vni is None else (("", str(self.vni)),)

    async def update(self, intent: Intent, before: Self) -> None:
        if self.vni != before.vni:
            raise Invalid(
                f"VNI {before.vni} can't become {self.vni}", f"leave it out, or create another {self.kind}"
            )
        if changes := differing(self._settings(), before._settings()):
            await getattr(intent, self.collection).set(self.name, **changes)
        if self.qos != before.qos:
            await intent.limits.set(QosTarget(self.kind), self.name, qos_change(self.qos))

    def _settings(self) -> dict[str, Any]:
        return settings_of(self)


@dataclass(frozen=True, kw_only=True)
class NetworkObject(NetworkFields, NumberedObject):
    """A layer-2 network."""

    kind, section = "network", "networks"
    entity, collection = Network, "networks"

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Network):
            yield cls.of(each, entities, physical=None, vlan=None)._on(each.segments)

    @property
    def places(self) -> tuple[str, ...]:
        """All segments that it is on."""
        return self.segments if self.physical is None else (segment_of(self.physical, self.vlan),)

    def canonical(self, world: ObjectIndex) -> Self:
        if self.segments and self.physical is not None:
            raise Invalid("segments replace physical and vlan", "leave these out")
        if self.vlan is not None and self.physical is None:
            raise Invalid(f"VLAN {self.vlan} is on no physical network", "name one by 'physical'")
        return self._on(self.places)

    def _on(self, segments: tuple[str, ...]) -> Self:
        if len(segments) != 1:
            return replace(self, segments=segments)
        physical, vlan = place_of(segments[0])
        return replace(self, physical=physical, vlan=vlan, segments=())

    async def create(self, intent: Intent) -> None:
        physical, vlan = place_of(self.places[0]) if self.places else (None, None)
        await intent.networks.create(
            self.name, vni=self.vni, physical=physical, vlan=vlan, other_segments=self.places[1:]
        )
        await self.update(intent, type(self)(name=self.name, vni=self.vni, segments=self.places))

    def _settings(self) -> dict[str, Any]:
        return settings_of(self, but=["physical", "vlan"]) | {"segments": self.places}


def canonical_options(options: Iterable[str], version: int = 4) -> tuple[str, ...]:
    """Return DHCP options in hex, by their codes. Raises Invalid."""
    return tuple(map(option_text, check_options(parse_option(each, version=version) for each in options)))


@dataclass(frozen=True, kw_only=True)
class SubnetObject(SubnetFields, ManifestObject):
    """A prefix that the addresses of ports come from."""

    kind, section, part_of, shorthand = "subnet", "subnets", "network", "prefix"
    fixed = ()

    @property
    def gateway_address(self) -> str | None:
        if self.gateway == FIRST_ADDRESS:
            return addresses.default_gateway(checks.prefix(self.prefix))
        return None if self.gateway == NO_GATEWAY else self.gateway

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Subnet):
            yield cls.of(
                each,
                entities,
                owner=entities.name(Network, each.network),
                id=each.id,
                name=None if each.name == each.id else each.name,
                gateway=_gateway_text(each.gateway, each.prefix),
            )

    def canonical(self, world: ObjectIndex) -> Self:
        return replace(
            self,
            gateway=_gateway_text(self.gateway_address, self.prefix),
            ipv6_mode=self.ipv6_mode or self._usual_mode(world),
            options=canonical_options(self.options, checks.prefix(self.prefix).version),
        )

    def shortened(self, world: ObjectIndex) -> Self:
        return replace(self, ipv6_mode=None) if self.ipv6_mode is self._usual_mode(world) else self

    def _usual_mode(self, world: ObjectIndex) -> Ipv6Mode:
        return Ipv6Mode.OFF if world.section(NetworkObject)[self.owner].places else Ipv6Mode.STATEFUL

    async def create(self, intent: Intent) -> str:
        return (await intent.subnets.create(self.owner, self.prefix, name=self.name, **self._settings())).id

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.subnets.set(before.id, name=self.name or before.id, **self._settings())

    async def delete(self, intent: Intent) -> None:
        await intent.subnets.delete(self.id)

    def _settings(self) -> dict[str, Any]:
        return settings_of(self, but=["prefix", "name"]) | {"gateway": self.gateway_address}


def _gateway_text(gateway: str | None, prefix: str) -> str:
    return (
        FIRST_ADDRESS
        if gateway == addresses.default_gateway(checks.prefix(prefix))
        else gateway or NO_GATEWAY
    )


def find_subnets(world: ObjectIndex, networks: Iterable[str], ref: str) -> list[SubnetObject]:
    """Return the subnets of these networks that have `ref` as their name or prefix. Raises Invalid."""
    wanted = table.prefix(ref) if "/" in ref else ref
    subnets = (each for network in networks for each in world.section(SubnetObject, network).values())
    return [each for each in subnets if wanted in (each.name, each.prefix)]


@dataclass(frozen=True, kw_only=True)
class RouterObject(RouterFields, NumberedObject):
    """A router, computed on every host."""

    kind, section = "router", "routers"
    entity, collection = Router, "routers"

    async def create(self, intent: Intent) -> None:
        await intent.routers.create(self.name, vni=self.vni)
        await self.update(intent, type(self)(name=self.name, vni=self.vni))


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
            raise Invalid(f"subnet {self.subnet} is in networks {owners}", "name the network, too")
        if not found and not (self.network and self.subnet):
            found = list(world.section(SubnetObject, self.network or self.subnet).values())
        if not found:
            missing = repr(self.subnet) if self.subnet else f"in network {self.network!r}"
            raise Invalid(f"there is no subnet {missing}", "name a subnet, or a network that has some")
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
    fixed = ("network",)

    network: str = option(REQUIRED, table.EXTERNAL, refers_to="network")
    snat: bool = option(True, "Whether IPv4 without a floating IP uses SNAT; if not, gateway hosts route it.")
    v6: V6Egress | None = option(None, "IPv6 egress [routed, but NAT66 for unique local addresses].")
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
            may_change=True,
        )

    async def update(self, intent: Intent, before: Self) -> None:
        await self.create(intent)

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
