"""Ingress from external networks: floating IPs and published ports."""

import hashlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Self

from plait.fields import table
from plait.fields.external import FloatingFields
from plait.fields.table import NO_LIMITS, REQUIRED, option, settings_of
from plait.intent import Intent
from plait.intent.external.publishing import parse_number, parse_numbers
from plait.intent.networks.qos import QosTarget
from plait.intent.services.declarations import is_declared
from plait.manifest.kinds.endpoints import PortObject
from plait.manifest.kinds.objects import (
    HOST_UPLINK,
    Entities,
    ManifestObject,
    NamedObject,
    ObjectIndex,
    external,
    qos_change,
)
from plait.model.checks import Invalid
from plait.model.entities import Network
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.host_uplink import listen_addresses


@dataclass(frozen=True, kw_only=True)
class FloatingObject(FloatingFields, NamedObject):
    """An outside address that belongs to one endpoint."""

    kind, section = "floating address", "floating"
    entity, collection = FloatingAddress, "floating"
    exposes = True
    fixed = ("network", "address", "mac")

    def claims(self) -> Iterable[tuple[str, str]]:
        return () if self.address is None else ((self.network, self.address),)

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        return (replace(self, network=external(self.network, world)),)

    def inheritance(self, wanted: Self, world: ObjectIndex) -> Self:
        if wanted.v6 and ":" not in (self.address or ""):
            return replace(self, address=None, inside=None)
        return self if self.inside in _addresses(self.port, world) else replace(self, inside=None)

    def canonical(self, world: ObjectIndex) -> Self:
        if self.inside is not None and self.port is None:
            raise Invalid(f"inside address {self.inside} belongs to a port", "name it, too")
        if self.v6 and self.address is not None and ":" not in self.address:
            raise Invalid(f"address {self.address} is not an IPv6 address", "leave out the address or v6")
        return replace(self, v6=self.v6 and self.address is None)

    async def create(self, intent: Intent) -> None:
        version = 6 if self.v6 else None
        made = await intent.floating.create(name=self.name, version=version, **settings_of(self))
        if self.qos != NO_LIMITS:
            await intent.limits.set(QosTarget.FLOATING, made.id, qos_change(self.qos))

    async def update(self, intent: Intent, before: Self) -> None:
        if (self.port, self.inside) != (before.port, before.inside):
            if before.port is not None:
                await intent.floating.release(self.name)
            if self.port is not None:
                await intent.floating.assign(self.name, self.port, inside=self.inside)
        if self.qos != before.qos:
            await intent.limits.set(QosTarget.FLOATING, self.name, qos_change(self.qos))


def _listen_address(text: str) -> str:
    """Raises Invalid, also for an empty text, which would mean every address."""
    (address,) = listen_addresses([text or " "])
    return address


@dataclass(frozen=True, kw_only=True)
class PublishedObject(ManifestObject):
    """A port number on an external network that is forwarded (DNAT) to a port or a service."""

    kind, section = "published port", "published"
    exposes = True
    is_whole = True

    number: str = option(
        REQUIRED, "NUMBER[-LAST][:TARGET[-LAST]][/PROTOCOL], like 8080:80/tcp.", colon="mapping"
    )
    port: str | None = option(None, "Name of the target port.", table.name, refers_to="port")
    service: str | None = option(None, "Name of the target service.", table.name, refers_to="service")
    network: str | None = option(
        None, f"{table.EXTERNAL.rstrip('.')} [the host uplink].", refers_to="network"
    )
    address: str | None = option(
        None,
        "Floating IP to use instead of the hosts' addresses.",
        refers_to="floating address",
        stored="floating",
    )
    host: str | None = option(None, "The only host that publishes it [all].", table.name)
    listen: tuple[str, ...] = option((), "Addresses of the host, on the host uplink [all].", _listen_address)
    name: str | None = option(None, "Name of the published port.", table.name)
    inside: tuple[str, ...] = option(
        (),
        "Addresses of the port [its first of each IP version].",
        table.address,
        is_chosen=True,
        follows=("port",),
    )
    is_anonymous: bool = field(default=False, compare=False)
    """Whether no user has named it. Engines give no name or that of labels, and files always give one."""

    @property
    def label(self) -> str:
        wanted = parse_number(self.number)
        place = f"at {self.address}" if self.address else f"on {self.network}"
        at = "".join(f" at {each}" for each in (self.host, *sorted(self.listen)) if each)
        return f"{wanted.number}/{wanted.protocol} {place}{at}"

    @property
    def _usual_name(self) -> str:
        return f"file-{hashlib.blake2b(self.label.encode(), digest_size=6).hexdigest()}"

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Publication):
            found = cls.of(
                each,
                entities,
                id=each.id,
                number=table.port_mapping(each.public_number, each.target_port, each.protocol),
                network=None if each.floating else entities.name(Network, each.network),
                name=None,
                is_anonymous=each.name == each.id or is_declared(each),
            )
            is_unnamed = found.is_anonymous or each.name == found._usual_name
            yield found if is_unnamed else replace(found, name=each.name)

    def identified(self, world: ObjectIndex) -> Iterable[Self]:
        numbers = parse_numbers(self.number)
        if self.name is not None and len(numbers) > 1:
            raise Invalid(
                f"{self.number} are {len(numbers)} ports, which can't have one name", "leave it out"
            )
        placed = replace(self, network=self.network and external(self.network, world))
        if self.address is not None:
            placed = placed._at_floating(self.address, world)
        elif self.network is None:
            placed = replace(placed, network=HOST_UPLINK)
        return (
            replace(placed, number=table.port_mapping(each.number, each.inside, each.protocol))
            for each in numbers
        )

    def _at_floating(self, ref: str, world: ObjectIndex) -> Self:
        """Return it with the name of its floating IP, which determines the network. Raises Invalid."""
        floating = world.section(FloatingObject)
        with suppress(Invalid):
            address = table.address(ref)
            ref = next((name for name, each in floating.items() if each.address == address), ref)
        if ref in floating and self.network not in (None, floating[ref].network):
            raise Invalid(f"floating IP {ref} is not on network {self.network!r}", "leave out the network")
        return replace(self, address=ref, network=None)

    def inheritance(self, wanted: Self, world: ObjectIndex) -> Self:
        return self if set(self.inside) <= _addresses(self.port, world) else replace(self, inside=())

    def canonical(self, world: ObjectIndex) -> Self:
        name = None if self.name == self._usual_name else self.name
        inside, listen = tuple(dict.fromkeys(self.inside)), listen_addresses(self.listen)
        return replace(self, name=name, inside=inside, listen=listen)

    async def create(self, intent: Intent) -> str:
        made = await intent.published.publish(
            replace(parse_number(self.number), listen=self.listen),
            name=None if self.is_anonymous else self.name or self._usual_name,
            network=self.network,
            port=self.port,
            service=self.service,
            host=self.host,
            inside=self.inside,
            address=self.address,
        )
        return made.id

    async def delete(self, intent: Intent) -> None:
        await intent.published.unpublish(self.id)


def _addresses(port: str | None, world: ObjectIndex) -> set[str]:
    """Return the addresses that a port is known to have."""
    found = world.section(PortObject).get(port or "")
    return set() if found is None else {address for _, address in found.claims()}
