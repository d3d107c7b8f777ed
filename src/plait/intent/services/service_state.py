"""A service and the state of its backends: their health checks, and whether packets reach them."""

from collections.abc import Container, Iterable, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from plait.intent.ports.port_status import not_ready, read_statuses
from plait.model.cluster.reachability import not_lost
from plait.model.entities import Port
from plait.model.services import Backend, BackendHealth, Service, passed_over
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import below, read_all, readable
from plait.store.relations import ports_of_backends

UNCHECKED = "no host checks it: no running endpoint of the project has its address, and no router leads there"


class BackendState(msgspec.Struct, frozen=True):
    """One backend. `reason`: why no new connection comes to it though it is not draining; "" if some do.

    `checked_by` is the host that checked it, None if none did (then it counts as alive).
    """

    backend: Backend
    port: Port | None
    reason: str
    checked_by: str | None

    @property
    def said_by(self) -> str | None:
        """The former name of `checked_by`."""
        return self.checked_by

    @property
    def name(self) -> str:
        """The name of its port, or its addresses."""
        return self.backend.key if self.port is None else self.port.name

    @property
    def shown_name(self) -> str:
        """As `name`, but CONTAINER@HOST if its port is not named after its container."""
        container = self.port and self.port.container_name
        return (
            f"{container}@{self.port.host}" if self.port and container not in (None, self.name) else self.name
        )

    @property
    def is_alive(self) -> bool:
        return not self.reason

    @property
    def is_chosen(self) -> bool:
        """Whether new connections come to it."""
        return self.is_alive and not self.backend.is_draining


class ServiceState(msgspec.Struct, frozen=True):
    """A service with all of its backends, by the names of their ports."""

    service: Service
    backends: tuple[BackendState, ...]

    @property
    def chosen(self) -> Iterator[BackendState]:
        """The backends that get new connections."""
        return (each for each in self.backends if each.is_chosen)


async def read_state(store: Store, service: Service) -> ServiceState:
    """Read the state of a service's backends."""
    found = (await store.snapshot(keys.service.folder(service.id))).items
    backends = list(readable(Backend, below(found, keys.backend.prefix(service.id))))
    healths = readable(BackendHealth, below(found, keys.backend_health.prefix(service.id)))
    records = await read_all(store, ports_of_backends(backends))
    ports = {port.id: port for port in readable(Port, records)}
    hosts = not_lost(await screened.live_hosts(store))
    statuses = await read_statuses(store, ports.values())
    unready = {id: not_ready(port, hosts, statuses.get(id)) for id, port in ports.items()}
    # An agent that answers in place of the store knows only the ports that are announced.
    unknown = (each.key for each in backends if each.port is not None and each.key not in ports)
    unready |= dict.fromkeys(unknown, "no live host announces its port")
    return state_of(service, backends, {each.port: each for each in healths}, ports, unready, hosts)


def state_of(
    service: Service,
    backends: Iterable[Backend],
    healths: Mapping[str, BackendHealth],
    ports: Mapping[str, Port],
    unready: Mapping[str, str],
    hosts: Container[str],
) -> ServiceState:
    """Combine the records: by port id `healths`, `ports`, and `unready`, why some can't be reached.

    `hosts` are those that live.
    """
    states = []
    for backend in backends:
        port = ports.get(backend.key)
        health = None if backend.check_in(service) is None else healths.get(backend.key)
        if backend.port is None and health is not None and health.host not in hosts:
            health = None
        reason = unready.get(backend.key, "")
        if not reason and health is not None and not health.is_alive:
            reason = health.reason or "its health check fails"
        states.append(BackendState(backend, port, reason, None if health is None else health.host))
    checked = {each.backend.key for each in states if each.checked_by is not None}
    taking = [each.backend for each in states if each.is_chosen]
    unchecked = passed_over(service, taking, lambda each: each.key in checked)
    states = [replace(each, reason=UNCHECKED) if each.backend.key in unchecked else each for each in states]
    return ServiceState(service, tuple(sorted(states, key=lambda each: each.name)))
