"""Ports, with the metadata of their guests."""

import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Self

from plait.intent import Intent, PortSpec
from plait.intent.closing import named_groups
from plait.intent.networks.qos import Kind
from plait.intent.ports.address_pairs import canonical_pairs, parse_pair
from plait.intent.ports.dhcp_options import option_text, parse_option
from plait.manifest.kinds import values
from plait.manifest.kinds.entities import Entities
from plait.manifest.kinds.fields import REQUIRED, option
from plait.manifest.kinds.networks import SubnetObject, canonical_options, find_subnets
from plait.manifest.kinds.objects import NamedObject, World, differing
from plait.manifest.kinds.values import NO_LIMITS, Limits
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import AddressPair, Network, Port
from plait.model.metadata import Metadata, MetadataSettings, ssh_key
from plait.model.policy import Group
from plait.model.topology import span
from plait.store import keys

_KEY_DATA = re.compile(r"(?:ssh|ecdsa|sk)-\S+\s+AAAA")


@dataclass(frozen=True, kw_only=True)
class AddressedObject(NamedObject):
    """The fields that ports and services share.

    In canonical form `subnets` has only the prefixes from which an address is still to be chosen.
    """

    network: str = option(REQUIRED, "Network that it is in.", values.name, refers_to="network")
    addresses: tuple[str, ...] | None = option(
        None,
        "Addresses [a free one of each IP version].",
        values.address,
        is_chosen=True,
        follows=("network", "subnets"),
    )
    subnets: tuple[str, ...] = option(
        (),
        "Subnets, by name or prefix, that each give one more address.",
        is_chosen=True,
        follows=("network", "addresses"),
    )
    aliases: tuple[str, ...] = option((), "Additional DNS names.", spelling.domain)

    def claims(self) -> Iterable[tuple[str, str]]:
        return [(self.network, each) for each in self.addresses or ()]

    def inheritance(self, wanted: Self, world: World) -> Self:
        """An address whose subnet is removed is chosen anew."""
        prefixes = world.section(SubnetObject, self.network)
        present = self.addresses or ()
        kept = tuple(each for each in present if any(values.covers(prefix, each) for prefix in prefixes))
        if kept == present or wanted.addresses is not None or wanted.subnets:
            return self
        lost = {span(each).version for each in present} - {span(each).version for each in kept}
        return replace(self, addresses=kept, subnets=self._first_subnets(world, lost))

    def _first_subnets(self, world: World, versions: set[int]) -> tuple[str, ...]:
        first = {span(each).version: each for each in reversed(world.section(SubnetObject, self.network))}
        return tuple(first[version] for version in sorted(versions & first.keys()))

    def canonical(self, world: World) -> Self:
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
                raise Invalid(f"network {self.network!r} has no subnet {ref!r}: name one of its subnets")
            fitting = [
                each for each in present if each not in addresses and values.covers(found[0].prefix, each)
            ]
            if fitting:
                addresses.append(fitting[0])
            else:
                missing.append(found[0].prefix)
        kept = present if set(addresses) == set(present) else tuple(addresses)
        return replace(self, addresses=kept, subnets=tuple(missing))


def _base64(text: str) -> str:
    try:
        return b64encode(b64decode("".join(text.split()), validate=True)).decode()
    except ValueError:
        raise Invalid("the text is not Base64: encode the data by base64(1)") from None


def _ssh_key(text: str) -> str:
    if len(_KEY_DATA.findall(text)) > 1:
        raise Invalid("these are several keys: begin each with '- ', on a line of its own")
    return ssh_key(text.rstrip("\n"))


@dataclass(frozen=True, kw_only=True)
class Guest:
    """The metadata that a guest reads when it boots."""

    user_data: str = option("", "User data, such as a #cloud-config: the text itself.")
    user_data_base64: str = option("", "Binary user data, in Base64.", _base64)
    ssh_keys: tuple[str, ...] = option((), "Public keys, as in authorized_keys.", _ssh_key)
    instance: str | None = option(None, "Id of the guest [the port's].")
    tenant: str | None = option(None, "Id of its owner [the project].")

    @classmethod
    def of(cls, metadata: Metadata) -> Self:
        guest = cls(ssh_keys=metadata.ssh_keys, instance=metadata.instance, tenant=metadata.tenant)
        with suppress(UnicodeDecodeError):
            text = metadata.user_data.decode()
            if text.replace("\n", "").replace("\t", "").isprintable():
                return replace(guest, user_data=text)
        return replace(guest, user_data_base64=b64encode(metadata.user_data).decode())

    def settings(self) -> MetadataSettings:
        if self.user_data and self.user_data_base64:
            raise Invalid("metadata has both user-data and user-data-base64: leave one out")
        data = self.user_data.encode() or b64decode(self.user_data_base64)
        return {
            "user_data": data,
            "ssh_keys": self.ssh_keys,
            "instance": self.instance,
            "tenant": self.tenant,
        }


def _multicast(text: str) -> str:
    return str(checks.multicast(text))


def _pair(text: str) -> str:
    return _pair_text(parse_pair(text))


def _pair_text(pair: AddressPair) -> str:
    return pair.prefix if pair.mac is None else f"{pair.prefix},{pair.mac}"


@dataclass(frozen=True, kw_only=True)
class PortObject(AddressedObject):
    """A place where an endpoint is plugged in."""

    kind, section = "port", "ports"

    title: str = option("", values.TITLE, checks.title)
    mac: str | None = option(None, "MAC address [a free one].", checks.mac, is_chosen=True)
    host: str | None = option(None, "Host that it is on.", values.name, is_pruned=False, follows=("parent",))
    device: str | None = option(
        None, "Interface on that host.", checks.device, is_pruned=False, follows=("parent",)
    )
    groups: tuple[str, ...] = option((), "Security groups of the port.", values.name, refers_to="group")
    port_security: bool = option(True, "Whether it may send only from its own addresses.")
    address_pairs: tuple[str, ...] = option((), "PREFIX[,MAC] that it may send from, too.", _pair)
    multicast: tuple[str, ...] = option((), "Multicast groups that it receives.", _multicast)
    hostname: str | None = option(None, "Host name of the endpoint [the port's name].", spelling.domain)
    options: tuple[str, ...] = option((), "DHCP options, like 66=text:tftp.example.")
    parent: str | None = option(None, "Port that it is a subport of.", values.name, refers_to="port")
    vlan: int | None = option(None, "VLAN tag of a subport.", follows=("parent",))
    enabled: bool = option(True, "Whether packets pass.")
    qos: Limits = option(NO_LIMITS, "Rate limits [those of the network].")
    metadata: Guest | None = option(None, "Metadata that the guest reads when it boots.")

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Port):
            metadata = entities.at(Metadata, keys.metadata(each.id))
            yield cls(
                name=each.name,
                network=entities.name(Network, each.network),
                addresses=each.ips,
                aliases=each.aliases,
                title=each.title,
                mac=each.mac,
                host=None if each.parent else each.host,
                device=each.device,
                groups=tuple(sorted(entities.name(Group, id) for id in named_groups(each))),
                port_security=each.security,
                address_pairs=tuple(map(_pair_text, each.address_pairs)),
                multicast=each.multicast,
                hostname=each.hostname,
                options=tuple(map(option_text, each.dhcp_options)),
                parent=each.parent and entities.name(Port, each.parent),
                vlan=each.vlan,
                enabled=each.enabled,
                qos=Limits.of(each.qos),
                metadata=None if metadata is None else Guest.of(metadata),
            )

    def claims(self) -> Iterable[tuple[str, str]]:
        shared = (parse_pair(each).address for each in self.address_pairs)
        return [*super().claims(), *((self.network, each) for each in shared if each is not None)]

    def canonical(self, world: World) -> Self:
        if self.parent is not None and (self.host or self.device):
            raise Invalid(
                f"a subport has the host and the device of its parent {self.parent!r}: leave them out"
            )
        pairs = canonical_pairs(map(parse_pair, self.address_pairs), self.mac or "")
        return replace(
            super().canonical(world),
            aliases=tuple(dict.fromkeys(self.aliases)),
            groups=tuple(sorted(set(self.groups))),
            address_pairs=tuple(map(_pair_text, pairs)),
            options=canonical_options(self.options),
            metadata=self.metadata and Guest.of(Metadata(**self.metadata.settings())),
        )

    async def create(self, intent: Intent) -> None:
        spec = PortSpec(
            name=self.name,
            network=self.network,
            subnets=self.subnets,
            qos=self.qos.change.of(None),
            metadata=None if self.metadata is None else Metadata(**self.metadata.settings()),
            **self._settings(),
        )
        await intent.ports.create(spec)

    def can_update(self, before: Self) -> bool:
        return self.network == before.network

    async def update(self, intent: Intent, before: Self) -> None:
        changes = differing(self._settings(), before._settings())
        for subnet in self.subnets:
            port = await intent.secondary_addresses.add(self.name, subnet=subnet)
            changes["addresses"] = (*changes.get("addresses", self.addresses or ()), port.ips[-1])
        if self.parent is None and self.vlan is None:
            changes.pop("vlan", None)
        if changes:
            await intent.ports.set(self.name, **changes)
        if self.qos != before.qos:
            await intent.limits.set(Kind.PORT, self.name, self.qos.change)
        if self.metadata == before.metadata:
            return
        if self.metadata is None:
            await intent.metadata.unset(self.name)
        else:
            await intent.metadata.set(self.name, **self.metadata.settings())

    async def delete(self, intent: Intent) -> None:
        await intent.ports.delete(self.name)

    def _settings(self) -> dict[str, Any]:
        place = ("host", "device", "parent", "vlan")
        same = (*place, "addresses", "aliases", "title", "mac", "groups", "multicast", "hostname", "enabled")
        return {name: getattr(self, name) for name in same} | {
            "security": self.port_security,
            "address_pairs": tuple(map(parse_pair, self.address_pairs)),
            "dhcp_options": tuple(map(parse_option, self.options)),
        }
