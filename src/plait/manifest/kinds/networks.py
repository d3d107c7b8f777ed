"""Networks and their subnets."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Self

from plait.intent import Intent
from plait.intent.networks.qos import Kind
from plait.intent.networks.subnet_options import parse_pool, parse_route
from plait.intent.networks.subnets import FIRST_ADDRESS
from plait.intent.ports.dhcp_options import check_options, option_text, parse_option
from plait.manifest.kinds import values
from plait.manifest.kinds.entities import Entities
from plait.manifest.kinds.fields import REQUIRED, option
from plait.manifest.kinds.objects import NamedObject, Object, World, differing
from plait.manifest.kinds.values import NO_LIMITS, Limits
from plait.model import addresses, checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import HostRoute, Ipv6Mode, Network, ReachMode, Subnet, TransportChoice
from plait.model.routers import Router
from plait.model.segments import place_of, segment_of

NO_GATEWAY = "none"
_SETTINGS = ("title", "import_targets", "export_targets", "enabled")


@dataclass(frozen=True, kw_only=True)
class NumberedObject(NamedObject):
    """The fields that networks and routers share."""

    title: str = option("", values.TITLE, checks.title)
    vni: int | None = option(None, "VNI in tunnels, which can't be changed [a free one].", is_chosen=True)
    import_targets: tuple[str, ...] = option((), "BGP route targets to import.", checks.route_target)
    export_targets: tuple[str, ...] = option((), "BGP route targets to export.", checks.route_target)
    enabled: bool = option(True, "Whether packets pass.")

    def claims(self) -> Iterable[tuple[str, str]]:
        return () if self.vni is None else (("", str(self.vni)),)

    def _changes(self, before: Self) -> dict[str, Any]:
        """Return the arguments of `set`. Raises Invalid."""
        if self.vni != before.vni:
            raise Invalid(
                f"VNI {before.vni} can't become {self.vni}: leave it out, or create another {self.kind}"
            )
        return differing(self._settings(), before._settings())

    def _settings(self) -> dict[str, Any]:
        return {name: getattr(self, name) for name in _SETTINGS}


def numbered_fields(entity: Network | Router) -> dict[str, Any]:
    """Return the fields of a `NumberedObject`."""
    return {name: getattr(entity, name) for name in ("name", "vni", *_SETTINGS)}


def _segment(text: str) -> str:
    return segment_of(*place_of(text))


@dataclass(frozen=True, kw_only=True)
class NetworkObject(NumberedObject):
    """A layer-2 network."""

    kind, section = "network", "networks"

    transport: TransportChoice = option(TransportChoice.VXLAN, "Encapsulation between hosts, or `direct`.")
    mtu: int | None = option(None, "Largest packet in bytes [as large as the hosts allow].")
    physical: str | None = option(None, "Physical network that it is on.", values.name, follows=("segments",))
    vlan: int | None = option(
        None, "VLAN on the physical network [untagged].", follows=("physical", "segments")
    )
    segments: tuple[str, ...] = option(
        (),
        "PHYSICAL[/VLAN] of each segment of the network, in order of preference.",
        _segment,
        follows=("physical",),
    )
    internal: bool = option(False, "Whether the network has no egress.")
    reach: ReachMode = option(ReachMode.ALL, "Whether hosts know all endpoints, or look them up on demand.")
    qos: Limits = option(NO_LIMITS, "Rate limits of each port that has none of its own.")

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Network):
            yield cls(
                **numbered_fields(each),
                transport=each.transport_choice,
                mtu=each.mtu_bytes,
                internal=each.is_internal,
                reach=each.reach,
                qos=Limits.of(each.qos),
            )._on(each.segments)

    @property
    def places(self) -> tuple[str, ...]:
        """All segments that it is on."""
        return self.segments if self.physical is None else (segment_of(self.physical, self.vlan),)

    def canonical(self, world: World) -> Self:
        if self.segments and self.physical is not None:
            raise Invalid("segments replace physical and vlan: leave these out")
        if self.vlan is not None and self.physical is None:
            raise Invalid(f"VLAN {self.vlan} is on no physical network: name one by 'physical'")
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

    async def update(self, intent: Intent, before: Self) -> None:
        if changes := self._changes(before):
            await intent.networks.set(self.name, **changes)
        if self.qos != before.qos:
            await intent.limits.set(Kind.NETWORK, self.name, self.qos.change)

    async def delete(self, intent: Intent) -> None:
        await intent.networks.delete(self.name)

    def _settings(self) -> dict[str, Any]:
        return super()._settings() | {
            "transport": self.transport,
            "mtu_bytes": self.mtu,
            "is_internal": self.internal,
            "reach": self.reach,
            "segments": self.places,
        }


def _prefix(text: str) -> str:
    return str(spelling.subnet(text))


def _gateway(text: str) -> str:
    if text.lower() in (NO_GATEWAY, "no", "false"):
        return NO_GATEWAY
    return FIRST_ADDRESS if text.lower() == FIRST_ADDRESS else str(spelling.address(text, "gateway"))


def _pool(text: str) -> str:
    return "-".join(map(values.address, parse_pool(text)))


def _lease(text: str) -> str:
    return values.duration_text(round(spelling.seconds(text)) * 1000)


def _route(text: str) -> str:
    return _route_text(parse_route(text))


def _route_text(route: HostRoute) -> str:
    return f"{route.destination}={route.next_hop}"


def canonical_options(options: Iterable[str], version: int = 4) -> tuple[str, ...]:
    """Return DHCP options in hex, by their codes. Raises Invalid."""
    return tuple(map(option_text, check_options(parse_option(each, version=version) for each in options)))


@dataclass(frozen=True, kw_only=True)
class SubnetObject(Object):
    """A prefix that the addresses of ports come from."""

    kind, section, part_of, shorthand = "subnet", "subnets", "network", "prefix"

    prefix: str = option(REQUIRED, "Prefix, like 10.0.0.0/24 or fd00::/64.", _prefix)
    name: str | None = option(None, "Name [the id].", values.name)
    title: str = option("", values.TITLE, checks.title)
    gateway: str = option(FIRST_ADDRESS, "Address of the gateway, first, or none.", _gateway)
    pool: str | None = option(None, "FIRST-LAST of the addresses that Plait chooses from [all].", _pool)
    physical: str | None = option(None, "Physical network of its segment [all segments].", values.name)
    dhcp: bool = option(True, "Whether endpoints get their IPv4 addresses by DHCP.")
    ipv6_mode: Ipv6Mode | None = option(None, "How endpoints get IPv6 addresses [stateful; physical: off].")
    lease: str = option("1d", "Lifetime of a lease.", _lease)
    dns: tuple[str, ...] = option((), "DNS servers.", values.address)
    resolver: str | None = option(
        None, "Address at which the host answers DNS [the gateway].", values.address
    )
    ntp: tuple[str, ...] = option((), "NTP servers.", values.address)
    domain: str | None = option(None, "Domain of the endpoints' names.", spelling.domain)
    search: tuple[str, ...] = option((), "Search domains.", spelling.domain)
    routes: tuple[str, ...] = option((), "PREFIX=NEXTHOP of routes that endpoints receive.", _route)
    options: tuple[str, ...] = option((), "DHCP options, like 66=text:tftp.example.")

    @property
    def label(self) -> str:
        return self.prefix

    @property
    def gateway_address(self) -> str | None:
        if self.gateway == FIRST_ADDRESS:
            return addresses.default_gateway(checks.prefix(self.prefix))
        return None if self.gateway == NO_GATEWAY else self.gateway

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Subnet):
            yield cls(
                owner=entities.name(Network, each.network),
                id=each.id,
                prefix=each.prefix,
                name=None if each.name == each.id else each.name,
                title=each.title,
                gateway=_gateway_text(each.gateway, each.prefix),
                pool=None if each.pool is None else "-".join(each.pool),
                physical=each.physical,
                dhcp=each.dhcp,
                ipv6_mode=each.ipv6_mode,
                lease=values.duration_text(each.lease_s * 1000),
                dns=each.dns,
                resolver=each.resolver,
                ntp=each.ntp,
                domain=each.domain,
                search=each.search,
                routes=tuple(map(_route_text, each.routes)),
                options=tuple(map(option_text, each.dhcp_options)),
            )

    def canonical(self, world: World) -> Self:
        return replace(
            self,
            gateway=_gateway_text(self.gateway_address, self.prefix),
            ipv6_mode=self.ipv6_mode or self._usual_mode(world),
            options=canonical_options(self.options, checks.prefix(self.prefix).version),
        )

    def shortened(self, world: World) -> Self:
        return replace(self, ipv6_mode=None) if self.ipv6_mode is self._usual_mode(world) else self

    def _usual_mode(self, world: World) -> Ipv6Mode:
        return Ipv6Mode.OFF if world.section(NetworkObject)[self.owner].places else Ipv6Mode.STATEFUL

    async def create(self, intent: Intent) -> str:
        return (await intent.subnets.create(self.owner, self.prefix, name=self.name, **self._settings())).id

    def can_update(self, before: Self) -> bool:
        return True

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.subnets.set(before.id, name=self.name or before.id, **self._settings())

    async def delete(self, intent: Intent) -> None:
        await intent.subnets.delete(self.id)

    def _settings(self) -> dict[str, Any]:
        same = ("title", "physical", "dhcp", "ipv6_mode", "dns", "resolver", "ntp", "domain", "search")
        return {name: getattr(self, name) for name in same} | {
            "gateway": self.gateway_address,
            "pool": None if self.pool is None else parse_pool(self.pool),
            "lease_s": round(spelling.seconds(self.lease)),
            "routes": tuple(map(parse_route, self.routes)),
            "dhcp_options": tuple(map(parse_option, self.options)),
        }


def _gateway_text(gateway: str | None, prefix: str) -> str:
    return (
        FIRST_ADDRESS
        if gateway == addresses.default_gateway(checks.prefix(prefix))
        else gateway or NO_GATEWAY
    )


def find_subnets(world: World, networks: Iterable[str], ref: str) -> list[SubnetObject]:
    """Return the subnets of these networks that have `ref` as their name or prefix. Raises Invalid."""
    wanted = values.prefix(ref) if "/" in ref else ref
    subnets = (each for network in networks for each in world.section(SubnetObject, network).values())
    return [each for each in subnets if wanted in (each.name, each.prefix)]
