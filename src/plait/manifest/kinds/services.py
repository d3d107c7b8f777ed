"""Services and their backends."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, Self

from msgspec import structs

from plait.fields import table
from plait.fields.services import NO_CHECK, ServiceFields, check_text
from plait.fields.table import REQUIRED, option, settings_of
from plait.intent import Intent
from plait.intent.services.service_spec import HealthCheckChange, ServiceSpec, parse_health
from plait.manifest.kinds.entities import Entities
from plait.manifest.kinds.networks import SubnetObject
from plait.manifest.kinds.objects import Object, World, covers
from plait.manifest.kinds.ports import AddressedObject
from plait.model.checks import Invalid
from plait.model.services import Backend, HealthCheck, Service


@dataclass(frozen=True, kw_only=True)
class ServiceObject(ServiceFields, AddressedObject):
    """One address in front of many endpoints."""

    kind, section = "service", "services"
    entity, collection = Service, "services"

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        return (cls.of(each, entities, **_check_fields(each.health)) for each in entities.own(Service))

    def canonical(self, world: World) -> Self:
        if self.addresses == () and not self.subnets:
            raise Invalid(
                "a service needs addresses: name some, or leave them out and have a subnet for them"
            )
        return replace(super().canonical(world), **_check_fields(self._check()))

    def shortened(self, world: World) -> Self:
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
                        f"{name.replace('_', '-')} belongs to a health check: choose one with 'health'"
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
        "interval": table.duration_text(check.interval_ms),
        "timeout": None if check.timeout_ms == usual_ms else table.duration_text(check.timeout_ms),
        "rise": check.rise,
        "fall": check.fall,
    }


@dataclass(frozen=True, kw_only=True)
class BackendObject(Object):
    """An endpoint of the service."""

    kind, section, part_of, shorthand = "backend", "backends", "service", "port"
    entity = Backend

    port: str = option(REQUIRED, "Name of the endpoint's port.", table.name, refers_to="port")
    weight: int = option(1, "Its share of new connections, 1 to 16.")
    drain: bool = option(False, "Whether it gets no new connections.", stored="is_draining")

    async def create(self, intent: Intent) -> None:
        await intent.backends.add(self.owner, self.port, weight=self.weight)
        if self.drain:
            await intent.backends.drain(self.owner, self.port)

    def can_update(self, before: Self) -> bool:
        return True

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.backends.set(self.owner, self.port, weight=self.weight)
        await intent.backends.drain(self.owner, self.port, draining=self.drain)

    async def delete(self, intent: Intent) -> None:
        await intent.backends.remove(self.owner, self.port)
