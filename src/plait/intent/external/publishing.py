"""Published ports: DNAT from port numbers of addresses on an external network to ports or services.

A number is claimed at one host, or (`*`) at all of them; or at a floating IP, which the gateway hosts of the
target's router hold.

Rule 1: a claim at one host requires that no claim for all hosts exists; a claim for all hosts requires that
no single host has the number.
Rule 2: on the host uplink, a number that is claimed for other addresses of the host takes a spare one on the
private link. The host's kernel then decides whether its addresses are free. A routed port always takes a
spare one, so that it leaves its number to the hosts' own addresses.
"""

import random
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TypedDict, Unpack

from plait.intent.commit.transactions import Failed, Plan, born, carry_out, gone, in_flight
from plait.intent.errors import IntentError, NotFound, Taken
from plait.intent.external.egress_routers import (
    EgressRouters,
    address_of,
    read_egress_routers,
    shared_address,
)
from plait.intent.external.floating import SharedFloatingIp, find_shared_floating
from plait.intent.lookup import names
from plait.intent.lookup.known_hosts import known_hosts
from plait.intent.lookup.physical_networks import external_networks, load_external
from plait.intent.objects import NamedObjects
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.entities import Network, Port
from plait.model.routing.external import AT_FLOATING, LAST_PORT, LAST_SHARED_PORT, Publication
from plait.model.routing.host_uplink import (
    EVERY_ADDRESS,
    Listener,
    is_host_uplink,
    listen_addresses,
    listeners,
)
from plait.model.routing.routers import Router
from plait.model.security.policy import Protocol
from plait.model.services import Service
from plait.store import keys
from plait.store.api import (
    ABSENT,
    MAX_COMMIT_OPS,
    Compare,
    Item,
    KeyAt,
    PrefixUnchanged,
    Revision,
    Write,
)
from plait.store.kinds import records_of
from plait.store.reads import as_read, decode_all, portions, read_all, read_below, read_object, read_objects

_TOGETHER = MAX_COMMIT_OPS // 7
"""Published ports in one commit: each has six claims that are compared, and their target has some, too."""
_SPARE_NUMBERS, _SPARE_TRIES = range(LAST_SHARED_PORT + 1, LAST_PORT + 1), 20
_RANGE = r"([0-9]{1,5})(?:-([0-9]{1,5}))?"
_NUMBERS = re.compile(rf"\s*{_RANGE}(?::{_RANGE})?(?:/([A-Za-z0-9]+))?\s*\Z")


@dataclass(frozen=True, slots=True)
class PortNumber:
    """A port number to publish: `number` outside, `target` inside (None: the same).

    `name` is for people (None: the published port's id). `listen`: the addresses of the host that have the
    port, on the host uplink; empty: all. `is_bound`, `routed_from`: as in `Publication`.
    """

    number: int
    target: int | None = None
    protocol: Protocol = Protocol.TCP
    name: str | None = None
    listen: tuple[str, ...] = ()
    is_bound: bool = False
    routed_from: tuple[str, ...] = ()

    @property
    def inside(self) -> int:
        """The target's port number."""
        return self.number if self.target is None else self.target

    @property
    def listeners(self) -> tuple[Listener, ...]:
        """The ports that it takes on a host."""
        return listeners(self.protocol, self.number, self.listen)


def merged(numbers: Iterable[PortNumber]) -> list[PortNumber]:
    """Return one number for all that differ only in the addresses that they listen at. Raises Invalid."""
    addresses: dict[PortNumber, list[str]] = {}
    for each in numbers:
        addresses.setdefault(replace(each, listen=()), []).extend(each.listen or ("",))
    return [replace(each, listen=listen_addresses(listen)) for each, listen in addresses.items()]


def parse_number(text: str) -> PortNumber:
    """`NUMBER[:TARGET][/PROTOCOL]`, of TCP if no protocol is given. Raises Invalid."""
    first, *others = parse_numbers(text)
    if others:
        raise Invalid(f"port {text!r} is a range", "write each number by itself")
    return first


def parse_numbers(text: str) -> Sequence[PortNumber]:
    """As `parse_number`; NUMBER and TARGET may be ranges of one length, like `8000-8010:9000-9010/udp`."""
    found = _NUMBERS.match(text)
    nothing = ("", None, None, None, "")
    first, last, target, last_target, protocol = nothing if found is None else found.groups()
    try:
        known = spelling.protocol("tcp" if protocol is None else protocol, (Protocol.TCP, Protocol.UDP))
    except Invalid:
        raise Invalid(f"port {text!r} can't be read", "write it like 8080:80/tcp, of tcp or udp") from None
    numbers = _range(first, last)
    targets = [None] * len(numbers) if target is None else _range(target, last_target)
    if not numbers or len(numbers) != len(targets):
        raise Invalid(
            f"port {text!r} has no rising ranges of one length", "write it like 8000-8010:9000-9010"
        )
    return [PortNumber(*pair, known.protocol) for pair in zip(numbers, targets, strict=True)]


def _range(first: str, last: str | None) -> range:
    return range(int(first), int(last or first) + 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Target:
    """The target of a published port; `compares` hold while packets can reach it through `router`."""

    compares: tuple[Compare, ...]
    port: str | None = None
    port_network: str | None = None
    inside: tuple[str, ...] = ()
    is_shared: bool = False
    service: str | None = None
    router: Router


class PublishingOptions(TypedDict, total=False):
    """Where port numbers are published, and their target: see `PublishedPorts.publish`."""

    network: str | None
    port: str | None
    service: str | None
    host: str | None
    inside: Sequence[str]
    address: str | None


class PublishedPorts(NamedObjects[Publication]):
    """The published ports of one project. `ref`: a name, an id, or like `8080/tcp`."""

    kind = Publication

    async def publish(
        self, wanted: PortNumber, *, name: str | None = None, **options: Unpack[PublishingOptions]
    ) -> Publication:
        """Forward a port number of the hosts' addresses on an external `network` (name, PROJECT/NAME or id)
        to a `port` or a `service` (name or id): at every host, or at `host` alone. With `address` (a floating
        IP, its name or id) forward a number of that address, which several endpoints can share.

        The target is the port's addresses `inside`, or else its first of each family that has egress; or the
        service's port of the number `target`. Raises NotFound, Taken (the number, the name), IntentError (not
        external, no egress), Invalid.
        """
        return (await self._publish([wanted if name is None else replace(wanted, name=name)], **options))[0]

    async def publish_all(
        self,
        wanted: Sequence[PortNumber],
        replacing: Sequence[str] = (),
        **options: Unpack[PublishingOptions],
    ) -> Sequence[Publication]:
        """Publish all of these numbers, or none; as `publish`, in commits of several.

        `replacing`: published ports (ids) that are removed first. In a host's replica no other task runs
        in between, because the agent would flush the connections of a port that is missing for a moment.
        """
        made: list[Publication] = []
        await self.unpublish_all(replacing)

        async def commit(portion: Sequence[PortNumber]) -> None:
            made.extend(await self._publish(portion, **options))

        try:
            if replacing:
                for portion in portions(wanted, _TOGETHER):
                    await commit(portion)
            else:
                await in_flight(reversed(list(portions(wanted, _TOGETHER))), commit)
        except Exception:
            import asyncio  # Listings import this module, and start faster without it.

            await asyncio.shield(self.unpublish_all([each.id for each in made]))
            raise
        return sorted(made, key=lambda each: each.number)

    async def _publish(
        self,
        wanted: Sequence[PortNumber],
        *,
        network: str | None = None,
        port: str | None = None,
        service: str | None = None,
        host: str | None = None,
        inside: Sequence[str] = (),
        address: str | None = None,
    ) -> list[Publication]:
        """In one commit. Raises as `publish`."""
        first = wanted[0]
        if (port is None) == (service is None):
            raise Invalid(
                f"port {first.number} needs either a port or a service as its target", "name one of them"
            )
        if service is not None and inside:
            raise Invalid("a service chooses the addresses of its backends itself", "leave out --inside")
        if address is not None and host is not None:
            raise Invalid(f"floating IP {address} is not tied to one host", "leave out --host")
        if address is None and network is None:
            raise Invalid("a published port is on an external network", "name it, or a floating IP there")
        addresses = tuple(str(spelling.address(each)) for each in inside)

        async def make(failed: Failed) -> Plan[list[Publication]]:
            for each in wanted:
                await self._refuse_taken(each.name, failed)
            at = None if address is None else await find_shared_floating(self.store, self.project, address)
            view = await load_external(self.store, self.project, network or (at.network if at else ""))
            known = await known_hosts(self.store, [] if host is None else [host])
            placed = await self._placed(view.network, wanted, host)
            free = await self._free(view.network, placed, host, at)
            target = (
                await self._to_port(port, view.network, addresses, at)
                if port is not None
                else await self._to_service(service or "", view.network, wanted, at)
            )
            made = []
            compares: list[Compare] = [view.unchanged, *known, *free, *target.compares]
            writes: list[Write] = []
            if at is not None:
                at.refuse_other_network(view.network)
                held, moved = await at.held_by(target.router)
                compares.extend(held)
                writes.extend(moved)
            for asked, each in zip(wanted, placed, strict=True):
                id = names.new_id()
                publication = Publication(
                    id=id,
                    name=id if each.name is None else each.name,
                    network=view.network.id,
                    protocol=each.protocol,
                    number=each.number,
                    target_port=each.inside,
                    project=self.project,
                    host=host,
                    port=target.port,
                    port_network=target.port_network,
                    inside=target.inside,
                    is_shared=target.is_shared,
                    service=target.service,
                    floating=None if at is None else at.floating.id,
                    listen=each.listen,
                    host_number=None if each.number == asked.number else asked.number,
                    is_bound=each.is_bound,
                    routed_from=each.routed_from,
                )
                absent, records_of_it = born(records_of(publication))
                made.append(publication)
                compares.extend(absent)
                writes.extend(records_of_it)
            return Plan(made, compares, writes)

        return await carry_out(self.store, make, f"published port {first.number}/{first.protocol}")

    async def unpublish(self, ref: str) -> Publication:
        """Remove a published port. Raises NotFound, and IntentError if several match."""
        return await self._delete(ref)

    async def unpublish_all(self, ids: Sequence[str]) -> None:
        """Remove published ports, several in each commit. Those that are already removed are skipped."""

        async def make(portion: Sequence[str], failed: Failed) -> Plan[None]:
            found = (await self.store.get(portion)).items
            removed = [key for each in decode_all(Publication, found) for key in records_of(each)]
            return Plan(None, [as_read(found, key) for key in found], gone(removed))

        for portion in portions([keys.publication(id) for id in ids], _TOGETHER):
            await carry_out(self.store, partial(make, portion), f"{len(portion)} published ports")

    async def list(self) -> list[Publication]:
        """All of the project, by number."""
        found = await read_below(self.store, Publication, keys.PUBLICATIONS)
        return sorted((each for each in found if each.project == self.project), key=_order)

    # -- the target

    async def _egress(
        self, target: Port | Service, external: Network, at: SharedFloatingIp | None
    ) -> EgressRouters:
        in_use = None if at is None else await at.router_in_use()
        return await read_egress_routers(self.store, target, external, preferred=in_use)

    async def _to_port(
        self, ref: str, external: Network, inside: Sequence[str], at: SharedFloatingIp | None
    ) -> _Target:
        port, revision = await self._resolve(Port, ref)
        way = await self._egress(port, external, at)
        shared = set(port.shared_ips) - set(port.ips)
        if inside:
            fixed = [
                await shared_address(self.store, port, each) if each in shared else address_of(port, 0, each)
                for each in dict.fromkeys(inside)
            ]
        elif at is not None:
            fixed = [address_of(port, at.version, None)]
        elif not port.addresses:
            raise IntentError(
                f"port {port.name!r} has no address", f"'plait port address add {port.name}' gives it one"
            )
        else:
            families = {":" in each.address: each for each in reversed(port.addresses) if way.has(each)}
            fixed = [families[each] for each in sorted(families)] or [port.addresses[0]]
        if len({":" in each.address for each in fixed}) != len(fixed):
            raise Invalid(
                f"{' and '.join(each.address for each in fixed)} are of one family", "name one of each"
            )
        if at is not None:
            at.refuse_other_family(fixed)
        ways = [way.check(each) for each in fixed]
        return _Target(
            compares=(KeyAt(keys.port(port.network, port.id), revision), *ways),
            port=port.id,
            port_network=port.network,
            inside=tuple(each.address for each in fixed),
            is_shared=not shared.isdisjoint(inside),
            router=way.router(fixed[0]),
        )

    async def _to_service(
        self, ref: str, external: Network, wanted: Sequence[PortNumber], at: SharedFloatingIp | None
    ) -> _Target:
        service, revision = await self._resolve(Service, ref)
        for each in wanted:
            if not any((has.protocol, has.number) == (each.protocol, each.inside) for has in service.ports):
                ports = ", ".join(f"{has.number}/{has.protocol}" for has in service.ports) or "none"
                raise NotFound(
                    f"service {service.name!r} has no port {each.inside}/{each.protocol}, but {ports}",
                    f"publish one that it has, like {each.number}:NUMBER/{each.protocol}",
                )
        way = await self._egress(service, external, at)
        out = [each for each in service.addresses if way.has(each)] or list(service.addresses[:1])
        if at is not None:
            out = at.of_family(service, out)
        ways = [way.check(each) for each in out]
        compares = KeyAt(keys.service(service.id), revision), *ways
        return _Target(compares=compares, service=service.id, router=way.router(out[0]))

    # -- claims of the number

    async def _placed(
        self, network: Network, wanted: Sequence[PortNumber], host: str | None
    ) -> Sequence[PortNumber]:
        """Return the numbers as they are to be claimed (rule 2). Raises Invalid, Taken."""
        placed: list[PortNumber] = []
        numbers: dict[tuple[Protocol, int], list[Listener]] = {}
        for each in wanted if is_host_uplink(network) else map(_at_every_address, wanted):
            earlier = numbers.setdefault((each.protocol, each.number), [])
            if _overlap(each.listeners, earlier):
                raise Taken(f"port {each.number}/{each.protocol} is named twice", "choose another for one")
            others = earlier or (await self._listeners(network, each, host) if each.listen else [])
            is_beside = bool(others) and not _overlap(each.listeners, others)
            earlier.extend(each.listeners)
            placed.append(await self._spare(network, each) if is_beside or each.routed_from else each)
        return placed

    async def _listeners(self, network: Network, wanted: PortNumber, host: str | None) -> Sequence[Listener]:
        """Return the listeners of the published ports that have claimed a number at a host, or at any."""
        claims = await self.store.snapshot(keys.published_prefix(network.id, wanted.protocol, wanted.number))
        ids = [keys.publication(item.value.decode()) for item in claims.items.values()]
        found = await read_objects(self.store, Publication, ids)
        return [at for each in found if host is None or each.host in (None, host) for at in each.listeners]

    async def _spare(self, network: Network, wanted: PortNumber) -> PortNumber:
        """Return `wanted` with a number that is not claimed. If all tries fail, the claim is refused."""
        for number in random.sample(_SPARE_NUMBERS, _SPARE_TRIES):
            prefix = keys.published_prefix(network.id, wanted.protocol, number)
            if not (await self.store.snapshot(prefix)).items:
                break
        return replace(wanted, number=number, target=wanted.inside)

    async def _free(
        self, network: Network, wanted: Sequence[PortNumber], host: str | None, at: SharedFloatingIp | None
    ) -> Sequence[Compare]:
        """Return compares that hold while the numbers are free, at this host and at all. Raises Taken."""

        def claim(of: PortNumber, at: str | None) -> str:
            return keys.published(network.id, str(of.protocol), of.number, at)

        if at is not None or host is not None:
            holders = (None, host) if at is None else (at.holder,)
            claims = {claim(each, holder): each for each in wanted for holder in holders}
            for key, item in (await read_all(self.store, claims)).items():
                raise await self._taken(network, claims[key], key, item, at)
            return [KeyAt(claim(each, None), ABSENT) for each in wanted if at is None]
        prefixes = [keys.published_prefix(network.id, str(each.protocol), each.number) for each in wanted]
        snapshots = await self.store.snapshots(prefixes)
        for each, prefix, found in zip(wanted, prefixes, snapshots, strict=True):
            for key, item in found.items.items():
                if not key.removeprefix(prefix).startswith(AT_FLOATING):
                    raise await self._taken(network, each, key, item)
        return [
            PrefixUnchanged(prefix, found.revision) for prefix, found in zip(prefixes, snapshots, strict=True)
        ]

    async def _taken(
        self, network: Network, wanted: PortNumber, key: str, claim: Item, at: SharedFloatingIp | None = None
    ) -> Taken:
        is_everywhere = key == keys.published(network.id, str(wanted.protocol), wanted.number, None)
        where = "every host" if is_everywhere else f"host {key.rpartition('/')[2]!r}"
        where = where if at is None else at.floating.address
        return Taken(
            f"port {wanted.number}/{wanted.protocol} of network {network.name!r} is published at "
            f"{where} already, {await self._leading_to(claim.value.decode())}",
            "choose another number, or remove that one with 'plait unpublish'",
        )

    async def _leading_to(self, id: str) -> str:
        publication, _ = await read_object(self.store, Publication, keys.publication(id))
        if publication is None:
            return f"as {id}"
        holder = (publication.port or publication.service or "").encode()
        return f"as {publication.name!r}, and forwards to {await names.describe_port(self.store, holder)}"

    async def find(self, ref: str) -> tuple[Publication, Revision]:
        """Raises NotFound, and IntentError if several are meant."""
        if "/" not in ref:
            try:
                return await self._resolve(Publication, ref)
            except NotFound:
                if not ref.isdecimal():  # A bare number is one of TCP, as when it was published.
                    raise
        meant = await self._published(ref)
        if len(meant) > 1:
            called = ", ".join(each.name for each in sorted((each for each, _ in meant), key=_order))
            raise IntentError(f"{len(meant)} published ports are {ref} ({called})", "use a name or an id")
        if not meant:
            raise names.not_found(Publication, self.project, ref)
        return meant[0]

    async def _published(self, ref: str) -> Sequence[tuple[Publication, Revision]]:
        """Return the publications of `NUMBER/PROTOCOL`, found by its claims on each external network."""
        try:
            wanted = parse_number(ref)
        except Invalid:
            return []
        prefixes = [
            keys.published_prefix(network, str(wanted.protocol), wanted.number)
            for network in await external_networks(self.store)
        ]
        claims = [item for each in await self.store.snapshots(prefixes) for item in each.items.values()]
        records = [keys.publication(claim.value.decode()) for claim in claims]
        if found := await self._read_own(records):
            return found
        port = wanted.protocol, wanted.number
        beside = (each for each in await self.list() if (each.protocol, each.host_number) == port)
        return await self._read_own([keys.publication(each.id) for each in beside])


def _order(published: Publication) -> tuple[int, str, str, str]:
    return published.number, published.protocol, published.network, published.holder or ""


def _overlap(some: Iterable[Listener], others: Sequence[Listener]) -> bool:
    return any(one.overlaps(other) for one in some for other in others)


def _at_every_address(wanted: PortNumber) -> PortNumber:
    """Return a number for an uplink with a pool, where a host has one address. Raises Invalid."""
    for address in wanted.listen:
        if address not in EVERY_ADDRESS.values():
            raise Invalid(
                f"port {wanted.number} can't be published at {address}, because its network has an uplink "
                "with a pool, where all clients would reach it",
                "use a network with the host uplink, or let the host join this one by option host_networks",
            )
    return replace(wanted, listen=(), is_bound=False)
