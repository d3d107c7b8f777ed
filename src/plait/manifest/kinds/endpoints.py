"""Ports with their annexes, and services with their backends."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, make_dataclass, replace
from typing import TYPE_CHECKING, Any, Self

from msgspec import structs

from plait.fields import table
from plait.fields.ports import PAIR, PortFields
from plait.fields.services import NO_CHECK, PORT, ServiceFields, check_text
from plait.fields.table import REQUIRED, option, settings_of
from plait.intent import Intent, PortSpec
from plait.intent.closing import named_groups
from plait.intent.networks.qos import QosTarget
from plait.intent.ports.address_pairs import canonical_pairs, parse_pair
from plait.intent.services.backend_spec import parse_key
from plait.intent.services.service_spec import HealthCheckChange, ServiceSpec, parse_health, parse_port
from plait.manifest.kinds.hooks import FEATURE_PORT_FIELDS
from plait.manifest.kinds.objects import (
    AnnexFields,
    Entities,
    ManifestObject,
    NamedObject,
    ObjectIndex,
    ObjectKey,
    covers,
    differing,
    qos_change,
)
from plait.manifest.kinds.topology import SubnetObject, canonical_options, find_subnets
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.routing.topology import span
from plait.model.security.policy import Group
from plait.model.services import Backend, HealthCheck, Service, ServicePort, backend_key
from plait.store import keys


@dataclass(frozen=True, kw_only=True)
class AddressedObject(NamedObject):
    """A port or a service.

    In canonical form `subnets` has only the prefixes from which an address is still to be chosen.
    """

    network: str
    addresses: tuple[str, ...] | None
    subnets: tuple[str, ...]

    def claims(self) -> Iterable[tuple[str, str]]:
        return [(self.network, each) for each in self.addresses or ()]

    def inheritance(self, wanted: Self, world: ObjectIndex) -> Self:
        """An address whose subnet is removed is chosen anew."""
        prefixes = world.section(SubnetObject, self.network)
        present = self.addresses or ()
        kept = tuple(each for each in present if any(covers(prefix, each) for prefix in prefixes))
        if kept == present or wanted.addresses is not None or wanted.subnets:
            return self
        lost = {span(each).version for each in present} - {span(each).version for each in kept}
        return replace(self, addresses=kept, subnets=self._first_subnets(world, lost))

    def _first_subnets(self, world: ObjectIndex, versions: set[int]) -> tuple[str, ...]:
        first = {span(each).version: each for each in reversed(world.section(SubnetObject, self.network))}
        return tuple(first[version] for version in sorted(versions & first.keys()))

    def canonical(self, world: ObjectIndex) -> Self:
        if self.addresses is None and not self.subnets and world.has_lost(SubnetObject, self.network):
            # The subnet that is removed may still exist when the addresses are chosen.
            return replace(self, addresses=(), subnets=self._first_subnets(world, {4, 6}))
        if not self.subnets:
            return self
        before = world.section(type(self)).get(self.name)
        present = before.addresses or () if before is not None and before.network == self.network else ()
        addresses, missing = list(self.addresses or ()), []
        for ref in self.subnets:
            found = find_subnets(world, [self.network], ref)
            if not found:
                raise Invalid(f"network {self.network!r} has no subnet {ref!r}", "name one of its subnets")
            fitting = [each for each in present if each not in addresses and covers(found[0].prefix, each)]
            if fitting:
                addresses.append(fitting[0])
            else:
                missing.append(found[0].prefix)
        kept = present if set(addresses) == set(present) else tuple(addresses)
        return replace(self, addresses=kept, subnets=tuple(missing))


ANNEXES = {table.annex.kind: table for table in FEATURE_PORT_FIELDS}
"""The tables of the features' fields of a port, by the field's name."""

if TYPE_CHECKING:
    _AllFields = PortFields
else:
    _fields = [(name, table | None, option(None, table.help, stored=None)) for name, table in ANNEXES.items()]
    _AllFields = make_dataclass("AllFields", _fields, bases=(PortFields,), frozen=True, kw_only=True)


@dataclass(frozen=True, kw_only=True)
class PortObject(_AllFields, AddressedObject):
    """A place where an endpoint is plugged in."""

    kind, section = "port", "ports"
    entity, collection = Port, "ports"
    is_endpoint = True
    fixed = ("network",)

    @property
    def annexes(self) -> dict[str, AnnexFields]:
        """The features' fields that have a value."""
        return {name: value for name in ANNEXES if (value := getattr(self, name)) is not None}

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Port):
            annexes: dict[str, Any] = {
                name: table.of(record)
                for name, table in ANNEXES.items()
                if (record := entities.at(table.annex, keys.annex(name, each.id))) is not None
            }
            groups = tuple(sorted(entities.name(Group, id) for id in named_groups(each)))
            yield cls.of(each, entities, host=None if each.parent else each.host, groups=groups, **annexes)

    def claims(self) -> Iterable[tuple[str, str]]:
        shared = (parse_pair(each).address for each in self.address_pairs)
        return [*super().claims(), *((self.network, each) for each in shared if each is not None)]

    def canonical(self, world: ObjectIndex) -> Self:
        if self.parent is not None and (self.host or self.device):
            raise Invalid(
                f"a subport has the host and the device of its parent {self.parent!r}", "leave them out"
            )
        annexes: dict[str, Any] = {name: each.of(each.record()) for name, each in self.annexes.items()}
        pairs = canonical_pairs(map(parse_pair, self.address_pairs), self.mac or "")
        return replace(
            super().canonical(world),
            aliases=tuple(dict.fromkeys(self.aliases)),
            groups=tuple(sorted(set(self.groups))),
            address_pairs=tuple(map(PAIR.write, pairs)),
            options=canonical_options(self.options),
            **annexes,
        )

    async def create(self, intent: Intent) -> None:
        annexes: dict[str, Any] = {name: each.record() for name, each in self.annexes.items()}
        spec = PortSpec(
            name=self.name,
            subnets=self.subnets,
            qos=qos_change(self.qos).of(None),
            **settings_of(self) | annexes,
        )
        await intent.ports.create(spec)

    async def update(self, intent: Intent, before: Self) -> None:
        changes = differing(settings_of(self), settings_of(before))
        for subnet in self.subnets:
            port = await intent.secondary_addresses.add(self.name, subnet=subnet)
            changes["addresses"] = (*changes.get("addresses", self.addresses or ()), port.ips[-1])
        if self.parent is None and self.vlan is None:
            changes.pop("vlan", None)
        if changes:
            await intent.ports.set(self.name, **changes)
        if self.qos != before.qos:
            await intent.limits.set(QosTarget.PORT, self.name, qos_change(self.qos))
        for name, annex in ANNEXES.items():
            if getattr(self, name) != getattr(before, name):
                await annex.store(intent, self.name, getattr(self, name))


@dataclass(frozen=True, kw_only=True)
class ServiceObject(ServiceFields, AddressedObject):
    """One address in front of many endpoints."""

    kind, section = "service", "services"
    entity, collection = Service, "services"

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        return (cls.of(each, entities, **_check_fields(each.health)) for each in entities.own(Service))

    def canonical(self, world: ObjectIndex) -> Self:
        if self.addresses == () and not self.subnets:
            raise Invalid(
                "a service needs addresses", "name some, or leave them out and have a subnet for them"
            )
        return replace(super().canonical(world), **_check_fields(self._check()))

    def shortened(self, world: ObjectIndex) -> Self:
        """An address of SLAAC follows from the service's MAC, which a file can't state."""
        subnets = world.section(SubnetObject, self.network).values()
        prefixes = [
            each.prefix
            for each in subnets
            if ":" in each.prefix and each.ipv6_mode and each.ipv6_mode.is_autonomous
        ]
        addresses = self.addresses or ()
        derived = {each: prefix for prefix in prefixes for each in addresses if covers(prefix, each)}
        others = tuple(each for each in addresses if each not in derived)
        return replace(self, addresses=others or None, subnets=(*self.subnets, *derived.values()))

    async def create(self, intent: Intent) -> None:
        spec = ServiceSpec(
            name=self.name,
            network=self.network,
            subnets=self.subnets,
            addresses=self.addresses or (),
            health=self._check(),
            **self._settings(),
        )
        await intent.services.create(spec)

    def can_update(self, before: Self) -> bool:
        return (self.network, self.addresses, self.subnets) == (before.network, before.addresses, ())

    async def update(self, intent: Intent, before: Self) -> None:
        check = self._check()
        health = None if check is None else HealthCheckChange(**structs.asdict(check))
        await intent.services.set(self.name, health=health, **self._settings())

    def _settings(self) -> dict[str, Any]:
        return settings_of(self, but=["network", "addresses"])

    def _check(self) -> HealthCheck | None:
        """Return the health check. Raises Invalid."""
        if self.health == NO_CHECK:
            for name in ("health_port", "interval", "timeout", "rise", "fall"):
                if getattr(self, name) != getattr(ServiceObject, name):
                    raise Invalid(
                        f"{name.replace('_', '-')} belongs to a health check", "choose one with 'health'"
                    )
            return None
        times = {"interval_ms": self.interval, "timeout_ms": self.timeout}
        given = {name: table.milliseconds(time) for name, time in times.items() if time is not None}
        change = structs.replace(
            parse_health(self.health), port=self.health_port, rise=self.rise, fall=self.fall, **given
        )
        return change.of(None)


def _check_fields(check: HealthCheck | None) -> dict[str, Any]:
    if check is None:
        return {}
    usual_ms = min(HealthCheck(check.check).timeout_ms, check.interval_ms)
    return {
        "health": check_text(check),
        "health_port": check.port,
        "interval": spelling.duration_text(check.interval_ms),
        "timeout": None if check.timeout_ms == usual_ms else spelling.duration_text(check.timeout_ms),
        "rise": check.rise,
        "fall": check.fall,
    }


def _backend_name(text: str) -> str:
    ips, name = parse_key(text)
    return backend_key(",".join(ips), name) or table.name(text)


@dataclass(frozen=True, kw_only=True)
class BackendObject(ManifestObject):
    """An endpoint of the service, or an address."""

    kind, section, part_of, shorthand = "backend", "backends", "service", "port"
    entity = Backend
    fixed = ()

    port: str = option(REQUIRED, "Name of the endpoint's port; or an address, or IPV4,IPV6.", _backend_name)
    weight: int = option(1, "Its share of new connections, 1 to 16.")
    drain: bool = option(False, "Whether it gets no new connections.", stored="is_draining")
    serve: tuple[str, ...] | None = option(
        None, "The only ports that it serves, with its own targets [all].", PORT, stored="ports"
    )

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for owner, each in cls._records(entities):
            name = each.key if each.port is None else entities.name(Port, each.port)
            yield cls.of(each, entities, owner=owner, port=name)

    def _references(self) -> Iterator[tuple[ObjectKey, str]]:
        yield from super()._references()
        if not parse_key(self.port)[0]:
            yield ObjectKey(PortObject.kind, self.port), "port"

    @property
    def _ports(self) -> tuple[ServicePort, ...] | None:
        return None if self.serve is None else tuple(map(parse_port, self.serve))

    async def create(self, intent: Intent) -> None:
        await intent.backends.add(self.owner, self.port, weight=self.weight, ports=self._ports)
        if self.drain:
            await intent.backends.drain(self.owner, self.port)

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.backends.set(self.owner, self.port, weight=self.weight, ports=self._ports)
        await intent.backends.drain(self.owner, self.port, draining=self.drain)

    async def delete(self, intent: Intent) -> None:
        await intent.backends.remove(self.owner, self.port)
