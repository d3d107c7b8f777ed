"""The first build of 0.1.0 created services from labels, and did not mark them as the labels'. Pure."""

from collections.abc import Iterable

from msgspec.structs import replace

from plait.intent.services.merging import as_declared, publication_name
from plait.model.routing.external import Publication
from plait.model.services import Backend, Declaration, Readiness, Service


def adopted(
    service: Service,
    backends: Iterable[Backend],
    publications: Iterable[Publication],
    declaration: Declaration,
) -> tuple[Service, list[Backend], list[Publication]]:
    """Mark the objects that match a declaration. All backends get it, because their hosts may be down."""
    is_same = (service.ports, service.health) == (declaration.ports, declaration.health)
    if service.declared is None and is_same:
        service = replace(service, declared=Declaration(ports=service.ports, health=service.health))
    publications = [
        replace(each, name=publication_name(service.id, each.protocol, each.number))
        if each.name == each.id and each.holder is None and as_declared(each) in declaration.publications
        else each
        for each in publications
    ]
    ready = replace(declaration, readiness=Readiness.READY)
    backends = [replace(each, declared=each.declared or ready) if each.port else each for each in backends]
    return service, backends, publications
