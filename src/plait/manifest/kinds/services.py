"""Services and their backends."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, Self

from msgspec import structs

from plait.intent import Intent
from plait.intent.services.service_spec import HealthCheckChange, ServiceSpec, parse_health, parse_port
from plait.manifest.kinds import values
from plait.manifest.kinds.entities import Entities
from plait.manifest.kinds.fields import REQUIRED, option
from plait.manifest.kinds.networks import SubnetObject
from plait.manifest.kinds.objects import Object, World
from plait.manifest.kinds.ports import AddressedObject
from plait.model.checks import Invalid
from plait.model.entities import Network, Port
from plait.model.services import Affinity, Backend, HealthCheck, Service, ServicePort

NO_CHECK = "none"
_OF_CHECK = ("health",)


def _port(text: str) -> str:
    return _port_text(parse_port(text))


def _port_text(port: ServicePort) -> str:
    return values.port_mapping(port.number, port.target, port.protocol) + (
        f"={port.name}" if port.name else ""
    )


def _health(text: str) -> str:
    return _health_text(None if text.lower() == NO_CHECK else parse_health(text).of(None))


def _health_text(check: HealthCheck | None) -> str:
    if check is None:
        return NO_CHECK
    return str(check.check) if check.path == "/" else f"{check.check}:{check.path}"


@dataclass(frozen=True, kw_only=True)
class ServiceObject(AddressedObject):
    """One address in front of many endpoints."""

    kind, section = "service", "services"

    ports: tuple[str, ...] = option(REQUIRED, "NUMBER[:TARGET][/PROTOCOL][=NAME], like 80:8080/tcp.", _port)
    affinity: Affinity = option(Affinity.NONE, "With client, all connections of a client share a backend.")
    health: str = option(NO_CHECK, "Health check: tcp, http, http:PATH, udp or none.", _health)
    health_port: int | None = option(None, "Port of the check [the first port's target].", follows=_OF_CHECK)
    interval: str = option("2s", "Time from one check to the next.", values.duration, follows=_OF_CHECK)
    timeout: str | None = option(
        None,
        "Time after which a check fails [1s, or a shorter interval].",
        values.duration,
        follows=_OF_CHECK,
    )
    rise: int = option(1, "Successful checks after which a backend is up.", follows=_OF_CHECK)
    fall: int = option(1, "Failed checks after which a backend is down.", follows=_OF_CHECK)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Service):
            yield cls(
                name=each.name,
                network=entities.name(Network, each.network),
                addresses=each.ips,
                aliases=each.aliases,
                ports=tuple(map(_port_text, each.ports)),
                affinity=each.affinity,
                **_check_fields(each.health),
            )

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
        derived = {each: prefix for prefix in prefixes for each in addresses if values.covers(prefix, each)}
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

    async def delete(self, intent: Intent) -> None:
        await intent.services.delete(self.name)

    def _settings(self) -> dict[str, Any]:
        return {
            "ports": tuple(map(parse_port, self.ports)),
            "affinity": self.affinity,
            "aliases": self.aliases,
        }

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
        given = {name: values.milliseconds(time) for name, time in times.items() if time is not None}
        change = structs.replace(
            parse_health(self.health), port=self.health_port, rise=self.rise, fall=self.fall, **given
        )
        return change.of(None)


def _check_fields(check: HealthCheck | None) -> dict[str, Any]:
    if check is None:
        return {}
    usual_ms = min(HealthCheck(check.check).timeout_ms, check.interval_ms)
    return {
        "health": _health_text(check),
        "health_port": check.port,
        "interval": values.duration_text(check.interval_ms),
        "timeout": None if check.timeout_ms == usual_ms else values.duration_text(check.timeout_ms),
        "rise": check.rise,
        "fall": check.fall,
    }


@dataclass(frozen=True, kw_only=True)
class BackendObject(Object):
    """An endpoint of the service."""

    kind, section, part_of, shorthand = "backend", "backends", "service", "port"

    port: str = option(REQUIRED, "Name of the endpoint's port.", values.name, refers_to="port")
    weight: int = option(1, "Its share of new connections, 1 to 16.")
    drain: bool = option(False, "Whether it gets no new connections.")

    @property
    def label(self) -> str:
        return self.port

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        services = entities.names(Service)
        for each in entities.all(Backend):
            if each.service in services:
                port = entities.name(Port, each.port)
                yield cls(owner=services[each.service], port=port, weight=each.weight, drain=each.is_draining)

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
