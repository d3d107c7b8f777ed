"""A service with the backends that hosts have announced, and that the store may lack. Pure.

The result is what the store will have once those hosts have written their containers, because both use
`intent/services/merging.py`. An operator's weight or drain of a stored backend stays.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from plait.intent.errors import Full
from plait.intent.services import merging, service_spec
from plait.intent.services.backend_spec import Slots
from plait.model.checks import Invalid
from plait.model.services import Backend, Service


def with_backends(
    service: Service, stored: Iterable[Backend], announced: Mapping[str, Backend | None]
) -> tuple[Service, list[Backend]]:
    """Return a service and all its backends. `announced`: by port id; None for one that was removed."""
    before = {backend.key: backend for backend in stored}
    backends, slots = dict(before), Slots(service, before.values())
    newest = 1 + max(
        (backend.declared.sequence for backend in before.values() if backend.declared), default=0
    )
    for port, backend in sorted(announced.items()):
        known = before.get(port)
        if backend is None:
            backends.pop(port, None)
        elif backend.declared is not None and known is None:
            with suppress(Full):
                declared = replace(backend.declared, sequence=newest)
                backends[port] = replace(backend, slots=slots.for_weight(1), declared=declared)
        elif backend.declared is not None and known is not None and (former := known.declared) is not None:
            declared = replace(backend.declared, sequence=former.sequence, is_drained=former.is_drained)
            backends[port] = replace(known, declared=declared)
    if backends == before:
        return service, list(before.values())
    # Only the store knows which ports are published, so none is removed here.
    present = {(port.protocol, port.number) for port in service.ports}
    with suppress(Invalid):
        service_spec.check(updated := merging.updated(service, merging.merged(backends.values()), present))
        service = updated
    return service, merging.drained(service, list(backends.values()))
