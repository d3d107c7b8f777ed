"""Networks and their subnets."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Self

from plait.fields import table
from plait.fields.networks import NetworkFields
from plait.fields.subnets import NO_GATEWAY, SubnetFields
from plait.fields.table import settings_of
from plait.intent import Intent
from plait.intent.networks.qos import Kind
from plait.intent.networks.subnets import FIRST_ADDRESS
from plait.intent.ports.dhcp_options import check_options, option_text, parse_option
from plait.manifest.kinds.objects import (
    Entities,
    ManifestObject,
    NamedObject,
    ObjectIndex,
    differing,
    qos_change,
)
from plait.model import addresses, checks
from plait.model.checks import Invalid
from plait.model.entities import Ipv6Mode, Network, Subnet
from plait.model.segments import place_of, segment_of


@dataclass(frozen=True, kw_only=True)
class NumberedObject(NamedObject):
    """A network or a router."""

    if TYPE_CHECKING:
        # The table of the subclass declares it, in its place among the fields of files.
        vni: int | None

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
            await intent.limits.set(Kind.NETWORK, self.name, qos_change(self.qos))

    def _settings(self) -> dict[str, Any]:
        return settings_of(self, but=["physical", "vlan"]) | {"segments": self.places}


def canonical_options(options: Iterable[str], version: int = 4) -> tuple[str, ...]:
    """Return DHCP options in hex, by their codes. Raises Invalid."""
    return tuple(map(option_text, check_options(parse_option(each, version=version) for each in options)))


@dataclass(frozen=True, kw_only=True)
class SubnetObject(SubnetFields, ManifestObject):
    """A prefix that the addresses of ports come from."""

    kind, section, part_of, shorthand = "subnet", "subnets", "network", "prefix"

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

    def can_update(self, before: Self) -> bool:
        return True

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
