"""The state of a service that follows from the declarations of all its backends. No store.

Rule 1: the service has every port and published port that some container declares.
Rule 2: if two containers map one port to different targets, the newest ready container wins. The other one
is drained, because it does not listen at that target.
Rule 3: a container gets new connections while it is ready. A stopping container gets them only if no other
backend does, because a refusal is certain otherwise.
Rule 4: a user's changes stay: a port or health check changes only when its declaration does.
Rule 5: a confined host's declaration counts only if there is no other.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec.structs import replace

from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Declaration, DeclaredPublication, Readiness, Service, ServicePort

Number = tuple[Protocol, int]
_RANK = {Readiness.READY: 2, Readiness.STOPPING: 1, Readiness.UNREADY: 0}


def publication_name(target: str, protocol: Protocol, number: int) -> str:
    """Return the name of a port that labels publish; `target` is the id of its service or port."""
    return f"label-{number}-{protocol}-{target}"


def as_declared(of: Publication) -> DeclaredPublication:
    return DeclaredPublication(of.network, of.protocol, of.number, of.target_port, of.listen)


def merged(backends: Iterable[Backend]) -> Declaration:
    """Return the merged declaration of the backends; it has no ports if none declares anything."""
    declarations = [each.declared for each in backends if each.declared is not None]
    declarations = [declared for declared in declarations if not declared.is_confined] or declarations
    declarations.sort(key=lambda each: (_RANK[each.readiness], each.sequence), reverse=True)
    ports: dict[Number, ServicePort] = {}
    published: dict[Number, DeclaredPublication] = {}
    health = None
    for each in declarations:
        if _conflicts(each, ports):
            continue
        for port in each.ports:
            ports.setdefault((port.protocol, port.number), port)
        # The check of a container that takes no connections may fail at those that do.
        if each.readiness is declarations[0].readiness:
            health = health or each.health
    for publication in (publication for each in declarations for publication in each.publications):
        published.setdefault((publication.protocol, publication.number), publication)
    return Declaration(ports=tuple(ports.values()), health=health).publishing(published.values())


def updated(service: Service, wanted: Declaration, needed: Collection[Number]) -> Service:
    """Return the service with the changes from its last declaration to `wanted`.

    `needed`: ports that stay because they are published. A service without containers stays as it is.
    """
    last = service.declared
    if last is None or not wanted.ports:
        return service
    has, before, now = _by_number(service.ports), _by_number(last.ports), _by_number(wanted.ports)
    now |= {number: port for number, port in before.items() if number in needed and number not in now}
    ports = {number: port for number, port in now.items() if before.get(number) != port}
    for number, port in has.items():
        if number in now or before.get(number) != port:
            ports.setdefault(number, port)
    if (now, wanted.health) == (before, last.health):
        return service
    # In the declared order, because the first port is the one that is checked.
    order = [number for number in dict.fromkeys((*now, *ports)) if number in ports]
    return replace(
        service,
        ports=tuple(ports[number] for number in order),
        health=service.health if wanted.health == last.health else wanted.health,
        declared=Declaration(ports=tuple(now.values()), health=wanted.health),
    )


def drained(service: Service, backends: Sequence[Backend]) -> list[Backend]:
    """Return the backends, each drained or not as its declaration demands. A user's drain stays."""
    ports = {} if service.declared is None else _by_number(service.declared.ports)

    def with_drain(backend: Backend, taking: Collection[Readiness]) -> Backend:
        declared = backend.declared
        if declared is None or (backend.is_draining and not declared.is_drained):
            return backend
        drains = declared.readiness not in taking or _conflicts(declared, ports)
        if drains == declared.is_drained:
            return backend
        return replace(backend, is_draining=drains, declared=replace(declared, is_drained=drains))

    ready = [with_drain(each, {Readiness.READY}) for each in backends]
    if not all(each.is_draining for each in ready):
        return ready
    return [with_drain(each, {Readiness.READY, Readiness.STOPPING}) for each in backends]


def _conflicts(declaration: Declaration, ports: Mapping[Number, ServicePort]) -> bool:
    return any(ports.get((own.protocol, own.number), own).target != own.target for own in declaration.ports)


def _by_number(ports: Iterable[ServicePort]) -> dict[Number, ServicePort]:
    return {(port.protocol, port.number): port for port in ports}
