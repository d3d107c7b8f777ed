"""The request for a backend, and the record that follows from it. No store."""

from collections.abc import Iterable
from itertools import count, islice
from typing import Self

import msgspec

from plait.intent.errors import Full
from plait.intent.services.service_spec import MAX_PORTS
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.services import MAX_SLOTS, MAX_WEIGHT, NAMED, Backend, BackendCheck, Service, ServicePort

MAX_USES = 32
"""Services and addresses that may use one port: a change of its addresses updates them in one commit."""


class BackendSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A requested backend: a `port` by name or id, or else `addresses`, at most one of each IP version.

    `ports` None: it serves the service's ports at their targets. Otherwise it serves only these, matched by
    protocol and number, at their own targets. `name` and `health`: see `Backend`.
    """

    port: str | None = None
    addresses: tuple[str, ...] = ()
    weight: int = 1
    is_draining: bool = False
    ports: tuple[ServicePort, ...] | None = None
    name: str = ""
    health: BackendCheck | None = None

    @classmethod
    def of(cls, backend: Backend) -> Self:
        """Return the request that a stored backend fulfils; it names a port by its id."""
        return cls(
            port=backend.port,
            addresses=backend.ips if backend.port is None else (),
            weight=backend.weight,
            is_draining=backend.is_draining,
            ports=backend.ports,
            name=backend.name,
            health=backend.health,
        )


def canonical(addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the addresses of a backend as its record has them, IPv4 first. Raises Invalid."""
    found = (spelling.address(each, "backend address") for each in addresses)
    return tuple(map(str, sorted(found, key=lambda each: each.version)))


def addresses_in(text: str) -> tuple[str, ...]:
    """Return the addresses of a text like `192.0.2.7` or `192.0.2.7,2001:db8::7`; () for any other text."""
    try:
        return () if "/" in text else canonical(text.split(","))
    except Invalid:
        return ()


def parse_key(text: str) -> tuple[tuple[str, ...], str]:
    """Return the addresses and the name in a text like `192.0.2.7@web`, as `addresses_in`. Raises Invalid."""
    at, named, name = text.partition(NAMED)
    ips = addresses_in(at)
    return ips, checks.name(name, "backend") if ips and named else ""


def check(spec: BackendSpec) -> None:
    """Raise Invalid for a weight or ports that no backend can have."""
    if not 1 <= spec.weight <= MAX_WEIGHT:
        raise Invalid(
            f"weight {spec.weight} is out of range",
            f"choose 1 to {MAX_WEIGHT}, or drain the backend to give it no new connections",
        )
    checks.at_most(MAX_PORTS, spec.ports or (), "ports", "a backend")


class Slots:
    """The free slots of a service. A slot that is given up here is not free before the next reading."""

    def __init__(self, of: Service, backends: Iterable[Backend]) -> None:
        self._of = of
        self._taken = {slot for backend in backends for slot in backend.slots}

    def has_room(self, wanted: int) -> bool:
        return len(self._taken) + wanted <= MAX_SLOTS

    def full(self) -> Full:
        """Return the error for a backend that finds no room."""
        return Full(
            f"the backends of service {self._of.name!r} weigh {len(self._taken)} already, and {MAX_SLOTS} is "
            "the most",
            "give some of them a lower weight",
        )

    def for_weight(self, weight: int, own: tuple[int, ...] = ()) -> tuple[int, ...]:
        """Return the lowest of a backend's `own` slots, and the lowest free ones if it needs more.

        Raises Full.
        """
        wanted = max(0, weight - len(own))
        if not self.has_room(wanted):
            raise self.full()
        free = tuple(islice((slot for slot in count() if slot not in self._taken), wanted))
        self._taken.update(free)
        return tuple(sorted((*own[:weight], *free)))


def at_port(of: Service, at: Port, uses: int) -> Backend:
    """Return a port, which `uses` objects use, as a backend in the first slot. Raises Full, Invalid."""
    if uses >= MAX_USES:
        raise Full(
            f"{uses} services or other objects use port {at.name!r}: {MAX_USES} is the most",
            "use another port",
        )
    if not at.ips:
        raise Invalid(
            f"port {at.name!r} has no address that service {of.name!r} could forward to", "give it one"
        )
    if not _share_family(at.ips, of.ips):
        raise Invalid(
            f"port {at.name!r} has {', '.join(at.ips)} and service {of.name!r} {', '.join(of.ips)}, "
            "which are not of one family",
            "give the port an address of the service's",
        )
    return Backend(service=of.id, port=at.id, network=at.network, ips=at.ips, slots=(0,))


def at_addresses(of: Service, ips: tuple[str, ...]) -> Backend:
    """Return canonical addresses as a backend in the first slot. Raises Invalid."""
    backend = Backend(service=of.id, ips=ips, slots=(0,))
    if not _share_family(ips, of.ips):
        raise Invalid(
            f"backend {backend.key} and service {of.name!r} at {', '.join(of.ips)} are not of one family",
            "choose an address of the service's IP version",
        )
    if not set(ips).isdisjoint(of.ips):
        raise Invalid(f"backend {backend.key} is service {of.name!r} itself", "choose a machine's address")
    return backend


def _share_family(ones: Iterable[str], others: Iterable[str]) -> bool:
    return not {":" in each for each in ones}.isdisjoint(":" in each for each in others)
