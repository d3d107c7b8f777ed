"""The endpoints of services. New connections are distributed over slots: a backend has as many as its weight.

A backend takes the lowest free slots and keeps them: a higher weight takes more, a lower one frees the
highest, and removing a backend moves no other's. Every commit compares the backends that it was computed
from, so that no slot has two owners.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import count, islice
from typing import NamedTuple

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, gone, plan_creation
from plait.intent.errors import Full, IntentError, NotFound, Stale, Taken
from plait.intent.lookup import names
from plait.intent.lookup.reading import ViewReader
from plait.intent.objects import InProject
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import Network, Port
from plait.model.services import MAX_SLOTS, MAX_WEIGHT, Backend, Declaration, Service
from plait.model.view.packet_path import no_router_on
from plait.store import keys
from plait.store.api import Item, KeyAt, PrefixUnchanged, Put
from plait.store.kinds import records_of
from plait.store.reads import below, decode_all, read_objects

MAX_USES = 32
"""Services and addresses that may use one port: a change of its addresses updates them in one commit."""
_ATTEMPTS = 8
_REMEMBERED = 1000

_BackendsByPort = Mapping[str, Backend]
"""All backends of a service, by their ports."""


class _Found(NamedTuple):
    """A service, its backends and a port, read at one revision.

    `uses`: the number of objects that use the port. `unchanged` holds while service and port are the same,
    `same_backends` while no backend is added, changed or removed.
    """

    of: Service
    at: Port
    uses: int
    items: Mapping[str, Item]
    unchanged: tuple[KeyAt, KeyAt]
    same_backends: PrefixUnchanged

    @property
    def backends(self) -> _BackendsByPort:
        backends = decode_all(Backend, below(self.items, keys.backend.prefix(self.of.id)))
        return {each.port: each for each in backends}

    def backend(self) -> tuple[Backend, KeyAt]:
        """The port as a backend of the service, and compares that guard this. Raises NotFound."""
        key = keys.backend(self.of.id, self.at.id)
        found = self.items.get(key)
        if found is None:
            raise NotFound(
                f"port {self.at.name!r} is not a backend of service {self.of.name!r}",
                f"'plait service show {self.of.name}' shows its backends",
            )
        return decode(Backend, found.value), KeyAt(key, found.revision)


@dataclass(frozen=True)
class Backends(InProject):
    """The backends of the services of one project. Services and ports are named, or given by their ids."""

    _places: dict[tuple[str, str], tuple[str, str]] = field(default_factory=dict, repr=False, compare=False)
    """The cached record keys of services and ports, by their requested names."""

    async def add(
        self, service: str, port: str, *, weight: int = 1, declared: Declaration | None = None
    ) -> Backend:
        """Put a port behind a service. With `declared` it is drained until the service is settled.

        Raises NotFound, Taken (it is there already), Full, IntentError (out of the service's reach), Invalid.
        """
        _check_weight(weight)

        async def make(failed: Failed) -> Plan[Backend]:
            found = await self._read(service, port)
            of, at, backends = found.of, found.at, found.backends
            if at.id in backends:
                raise Taken(
                    f"port {at.name!r} is a backend of service {of.name!r} already",
                    f"'plait backend set {of.name} {at.name} --weight N' gives it another weight",
                )
            if found.uses >= MAX_USES:
                raise Full(
                    f"{found.uses} services or other objects use port {at.name!r}: {MAX_USES} is the most",
                    "use another port",
                )
            _check_family(of, at)
            await self._check_reach(of, at)
            backend = Backend(
                service=of.id,
                port=at.id,
                network=at.network,
                ips=at.ips,
                slots=_more_slots(of, backends, weight),
                is_draining=declared is not None,
                declared=None if declared is None else _newest(declared, backends),
            )
            return plan_creation(backend, *found.unchanged, found.same_backends)

        return await carry_out(self.store, make, f"backend {port!r} of service {service!r}")

    async def set(self, service: str, port: str, *, weight: int) -> Backend:
        """Give a backend another weight. Raises NotFound, Full, Invalid."""
        _check_weight(weight)

        def change(of: Service, before: Backend, backends: _BackendsByPort) -> Backend:
            slots = before.slots[:weight]
            more = _more_slots(of, backends, weight - len(slots))
            return msgspec.structs.replace(before, slots=tuple(sorted((*slots, *more))))

        return await self._change(service, port, change)

    async def drain(self, service: str, port: str, *, draining: bool = True) -> Backend:
        """Drain a backend, which keeps its connections and gets no new ones; or end the draining.

        Raises NotFound.
        """
        return await self._change(
            service, port, lambda _, before, __: msgspec.structs.replace(before, is_draining=draining)
        )

    async def remove(self, service: str, port: str) -> Backend:
        """Take a port from behind a service. Raises NotFound."""

        async def make(failed: Failed) -> Plan[Backend]:
            found = await self._read(service, port)
            before, is_there = found.backend()
            removed = [*records_of(before), keys.backend_health(before.service, before.port)]
            return Plan(before, (is_there,), gone(removed))

        return await carry_out(self.store, make, f"backend {port!r} of service {service!r}")

    async def reaches(self, service: Service, port: Port) -> bool:
        """Whether the port is in the service's network, or in one that routers join with it."""
        if port.network == service.network:
            return True
        return service.network in await ViewReader(self.store).surroundings([port])

    async def _change(
        self, service: str, port: str, change: Callable[[Service, Backend, _BackendsByPort], Backend]
    ) -> Backend:
        async def make(failed: Failed) -> Plan[Backend]:
            found = await self._read(service, port)
            before, is_there = found.backend()
            after = change(found.of, before, found.backends)
            if after == before:
                return Plan(after)
            return Plan(after, (is_there, found.same_backends), (Put(is_there.key, encode(after)),))

        return await carry_out(self.store, make, f"backend {port!r} of service {service!r}")

    async def _read(self, service: str, port: str) -> _Found:
        """One question to the store for ids, and for names that are asked for again; else two.

        Raises NotFound, Invalid, Stale.
        """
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

    def _is_meant(self, thing: Service | Port, ref: str) -> bool:
        """Whether the reference names this object in this project. An id wins over a name."""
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
            len(uses.items),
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


def _newest(declared: Declaration, backends: _BackendsByPort) -> Declaration:
    """Return the declaration of a new backend."""
    last = max((each.declared.sequence for each in backends.values() if each.declared), default=0)
    return msgspec.structs.replace(declared, sequence=last + 1, is_drained=True)


def _check_weight(weight: int) -> None:
    if not 1 <= weight <= MAX_WEIGHT:
        raise Invalid(
            f"weight {weight} is out of range: choose 1 to {MAX_WEIGHT}, or drain the backend to give it "
            "no new connections"
        )


def _check_family(of: Service, at: Port) -> None:
    if not at.ips:
        raise Invalid(
            f"port {at.name!r} has no address that service {of.name!r} could forward to: give it one"
        )
    if {":" in each for each in at.ips}.isdisjoint(":" in each for each in of.ips):
        raise Invalid(
            f"port {at.name!r} has {', '.join(at.ips)} and service {of.name!r} {', '.join(of.ips)}, "
            "which are not of one family: give the port an address of the service's"
        )


def _more_slots(of: Service, backends: _BackendsByPort, wanted: int) -> tuple[int, ...]:
    """The lowest slots that no backend has. Raises Full."""
    taken = {slot for backend in backends.values() for slot in backend.slots}
    free = tuple(islice((slot for slot in count() if slot not in taken), max(0, wanted)))
    if free and free[-1] >= MAX_SLOTS:
        raise Full(
            f"the backends of service {of.name!r} weigh {len(taken)} already, and {MAX_SLOTS} is the most",
            "give some of them a lower weight",
        )
    return free
