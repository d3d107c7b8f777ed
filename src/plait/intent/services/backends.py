"""The endpoints of services. New connections are distributed over slots: a backend has as many as its weight.

A backend takes the lowest free slots and keeps them: a higher weight takes more, a lower one frees the
highest, and removing a backend moves no other's. Every commit compares the backends that it was computed
from, so that no slot has two owners.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from plait.intent.commit.transactions import Failed, Plan, carry_out, plan_creation
from plait.intent.errors import IntentError, NotFound, Stale, Taken
from plait.intent.lookup import names
from plait.intent.lookup.reading import ViewReader
from plait.intent.lookup.uses import count_users
from plait.intent.objects import InProject
from plait.intent.services import backend_spec
from plait.intent.services.backend_spec import BackendSpec, Slots
from plait.intent.services.replacing import Refusal, Replacing, removal
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Network, Port
from plait.model.services import Backend, Declaration, Service, ServicePort, backend_key
from plait.model.view.packet_path import no_router_on
from plait.store import keys
from plait.store.api import Item, KeyAt, PrefixUnchanged, Put
from plait.store.reads import below, decode_all, read_objects

_ATTEMPTS = 8
_REMEMBERED = 1000


class _Found(NamedTuple):
    """A service, its backends, and a port or else addresses, read at one revision.

    `uses`: the number of objects that use the port. `unchanged` holds while service and port are the same,
    `same_backends` while no backend is added, changed or removed.
    """

    of: Service
    at: Port | tuple[str, ...]
    uses: int
    items: Mapping[str, Item]
    unchanged: tuple[KeyAt, ...]
    same_backends: PrefixUnchanged
    own_name: str = ""

    @property
    def backends(self) -> list[Backend]:
        return decode_all(Backend, below(self.items, keys.backend.prefix(self.of.id)))

    @property
    def name(self) -> str:
        return self.at.name if isinstance(self.at, Port) else backend_key(",".join(self.at), self.own_name)

    @property
    def called(self) -> str:
        return f"port {self.name!r}" if isinstance(self.at, Port) else self.name

    @property
    def key(self) -> str:
        """The key of the backend's record, whether that exists or not."""
        return keys.backend(self.of.id, self.at.id if isinstance(self.at, Port) else self.name)

    def backend(self) -> tuple[Backend, KeyAt]:
        """The backend of the service, and the compare that guards it. Raises NotFound."""
        found = self.items.get(self.key)
        if found is None:
            raise NotFound(
                f"{self.called} is not a backend of service {self.of.name!r}",
                f"'plait service show {self.of.name}' shows its backends",
            )
        return decode(Backend, found.value), KeyAt(self.key, found.revision)


@dataclass(frozen=True)
class Backends(InProject):
    """The backends of the services of one project. Services and ports are named, or given by their ids.

    In place of a port stands an address, or one of each IP version joined by a comma, with `@NAME` if the
    backend has a name. A port that is named like an address comes first, unless the service has that address
    as a backend.
    """

    _places: dict[tuple[str, str], tuple[str, str]] = field(default_factory=dict, repr=False, compare=False)
    """The cached record keys of services and ports, by their requested names."""

    async def add(
        self,
        service: str,
        port: str,
        *,
        weight: int = 1,
        ports: tuple[ServicePort, ...] | None = None,
        declared: Declaration | None = None,
    ) -> Backend:
        """Put a port behind a service. With `declared` it is drained until the service is settled.

        `ports`: see `BackendSpec`. Raises NotFound, Taken (it is there already), Full, IntentError (out of
        the service's reach), Invalid.
        """
        backend_spec.check(BackendSpec(weight=weight, ports=ports))

        async def make(failed: Failed) -> Plan[Backend]:
            found = await self._read(service, port)
            of, at, backends = found.of, found.at, found.backends
            if found.key in found.items:
                raise Taken(
                    f"{found.called} is a backend of service {of.name!r} already",
                    f"'plait backend set {of.name} {found.name} --weight N' gives it another weight",
                )
            _check_ports(of, ports)
            if isinstance(at, Port):
                new = backend_spec.at_port(of, at, found.uses)
                await self._check_reach(of, at)
            else:
                new = backend_spec.at_addresses(of, at)
            backend = msgspec.structs.replace(
                new,
                slots=Slots(of, backends).for_weight(weight),
                is_draining=declared is not None,
                declared=None if declared is None else _newest(declared, backends),
                ports=ports,
                name=found.own_name,
            )
            return plan_creation(backend, *found.unchanged, found.same_backends)

        return await carry_out(self.store, make, f"backend {port!r} of service {service!r}")

    async def set(
        self,
        service: str,
        port: str,
        *,
        weight: int | UnsetType = UNSET,
        ports: tuple[ServicePort, ...] | UnsetType | None = UNSET,
    ) -> Backend:
        """Give a backend another weight, or other ports. Raises NotFound, Full, Invalid."""

        def change(found: _Found, before: Backend) -> Backend:
            wanted = BackendSpec(
                weight=before.weight if weight is UNSET else weight,
                ports=before.ports if ports is UNSET else ports,
            )
            backend_spec.check(wanted)
            if wanted.ports != before.ports:
                _check_ports(found.of, wanted.ports)
            slots = Slots(found.of, found.backends).for_weight(wanted.weight, before.slots)
            return msgspec.structs.replace(before, slots=slots, ports=wanted.ports)

        return await self._change(service, port, change)

    async def drain(self, service: str, port: str, *, draining: bool = True) -> Backend:
        """Drain a backend, which keeps its connections and gets no new ones; or end the draining.

        Raises NotFound.
        """
        return await self._change(
            service, port, lambda _, before: msgspec.structs.replace(before, is_draining=draining)
        )

    async def remove(self, service: str, port: str) -> Backend:
        """Take a port from behind a service. Raises NotFound."""

        async def make(failed: Failed) -> Plan[Backend]:
            before, is_there = (await self._read(service, port)).backend()
            return Plan(before, (is_there,), removal(before))

        return await carry_out(self.store, make, f"backend {port!r} of service {service!r}")

    async def replace(self, service: str, specs: Iterable[BackendSpec]) -> list[Refusal]:
        """Give a service exactly these backends, and return those that are refused, each with its error.

        Kept backends keep their slots, additions come before removals, and nothing is written if nothing
        differs. Ports of a backend that the service lacks have no effect.

        Raises NotFound (the service), Stale.
        """
        found, _ = await self._resolve(Service, service)
        return await Replacing(self.store, found, self._check_reach).run(specs)

    async def reaches(self, service: Service, port: Port) -> bool:
        """Whether the port is in the service's network, or in one that routers join with it."""
        if port.network == service.network:
            return True
        return service.network in await ViewReader(self.store).surroundings([port])

    async def _change(self, service: str, port: str, change: Callable[[_Found, Backend], Backend]) -> Backend:
        async def make(failed: Failed) -> Plan[Backend]:
            found = await self._read(service, port)
            before, is_there = found.backend()
            after = change(found, before)
            if after == before:
                return Plan(after)
            return Plan(after, (is_there, found.same_backends), (Put(is_there.key, encode(after)),))

        return await carry_out(self.store, make, f"backend {port!r} of service {service!r}")

    async def _read(self, service: str, port: str) -> _Found:
        """Raises NotFound, Invalid, Stale."""
        ips, name = backend_spec.parse_key(port)
        if ips:
            of, revision = await self._resolve(Service, service)
            own = await self.store.snapshot(keys.backend.prefix(of.id))
            same = PrefixUnchanged(keys.backend.prefix(of.id), own.revision)
            found = _Found(of, ips, 0, own.items, (KeyAt(keys.service(of.id), revision),), same, name)
            is_address = found.key in found.items or not checks.is_name(port)
            if is_address or not await names.find_all(self.store, Port, self.project, [port]):
                return found
        return await self._read_port(service, port)

    async def _read_port(self, service: str, port: str) -> _Found:
        """One question to the store for ids, and for names that are asked for again; else two."""
        places = self._places.get((service, port)) or _places_of_ids(service, port)
        found = None if places is None else await self._read_at(*places)
        if found is not None and self._is_meant(found.of, service) and self._is_meant(found.at, port):
            return found
        for _ in range(_ATTEMPTS):
            of_key, at_key = await names.keys_of(self.store, self.project, (Service, service), (Port, port))
            if len(self._places) >= _REMEMBERED:
                self._places.clear()
            self._places[service, port] = of_key, at_key
            if (found := await self._read_at(of_key, at_key)) is not None:
                return found
        raise Stale(f"service {service!r} or port {port!r} changes too often to be read", "try again")

    def _is_meant(self, thing: Service | Port | tuple[str, ...], ref: str) -> bool:
        """Whether the reference names this object in this project. An id wins over a name."""
        assert not isinstance(thing, tuple)
        is_called = thing.id == ref or (thing.name == ref and names.record_key(type(thing), ref) is None)
        return is_called and thing.project == self.project

    async def _read_at(self, of_key: str, at_key: str) -> _Found | None:
        """Read the service and the port at these keys, and the port's uses; None if either is gone."""
        id, port_id = (key.removesuffix("/info").rpartition("/")[2] for key in (of_key, at_key))
        of_service, ports, uses = await self.store.snapshots(
            [keys.service.folder(id), at_key, keys.used.prefix(port_id)]
        )
        of, at = of_service.items.get(of_key), ports.items.get(at_key)
        if of is None or at is None:
            return None
        return _Found(
            decode(Service, of.value),
            decode(Port, at.value),
            count_users(port_id, uses),
            of_service.items,
            (KeyAt(of_key, of.revision), KeyAt(at_key, at.revision)),
            PrefixUnchanged(keys.backend.prefix(id), of_service.revision),
        )

    async def _check_reach(self, of: Service, at: Port) -> None:
        """Raises IntentError if packets for the service could not get on to the port."""
        if not await self.reaches(of, at):
            wanted = [keys.network(at.network), keys.network(of.network)]
            networks = await read_objects(self.store, Network, wanted)
            theirs, ours = (
                next((n.name for n in networks if keys.network(n.id) == key), key) for key in wanted
            )
            way_out = "'plait router interface add ROUTER SUBNET...' puts a router on subnets of both"
            if closed := next((each for each in networks if each.is_internal), None):
                way_out = ": ".join(no_router_on(closed))
            raise IntentError(
                f"port {at.name!r} is in network {theirs!r}, which no router joins with network {ours!r} of "
                f"service {of.name!r}",
                way_out,
            )


def _places_of_ids(service: str, port: str) -> tuple[str, str] | None:
    """Return the keys of both records, if these can be ids."""
    of_key, at_key = names.record_key(Service, service), names.record_key(Port, port)
    return None if of_key is None or at_key is None else (of_key, at_key)


def _newest(declared: Declaration, backends: Iterable[Backend]) -> Declaration:
    """Return the declaration of a new backend."""
    last = max((each.declared.sequence for each in backends if each.declared), default=0)
    return msgspec.structs.replace(declared, sequence=last + 1, is_drained=True)


def _check_ports(of: Service, ports: Iterable[ServicePort] | None) -> None:
    has = [f"{each.number}/{each.protocol}" for each in of.ports]
    for each in ports or ():
        if (asked := f"{each.number}/{each.protocol}") not in has:
            raise Invalid(f"service {of.name!r} has no port {asked}", f"choose among {', '.join(has)}")
