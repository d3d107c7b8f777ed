"""The announcement of a port by its host, once packets can reach the port."""

from collections.abc import Container

import msgspec
from msgspec.structs import replace

from plait.model.checks import Invalid
from plait.model.entities import Endpoint, Port
from plait.model.networks.dns_names import names_of_port
from plait.model.services import Backend, BackendHealth, Declaration
from plait.model.view.records import ResolvedEndpoint
from plait.model.view.view import View


def endpoint_of(
    port: Port, host: str, multicast: tuple[str, ...], endpoint: ResolvedEndpoint | None = None
) -> Endpoint:
    """Return the host's announcement of its own port, which wants these multicast groups.

    `endpoint`: the port's endpoint, which may have further addresses; None: it has only the port's.
    """
    return Endpoint(
        network=port.network,
        port=port.id,
        mac=port.mac,
        host=host,
        ips=port.ips if endpoint is None else endpoint.ips,
        sequence=port.sequence,
        multicast=multicast,
        groups=port.groups,
        names=names_of_port(port),
        learned=() if endpoint is None else endpoint.learned,
        claimed=() if endpoint is None else endpoint.claimed,
        macs=() if endpoint is None else endpoint.macs,
        direct_number=0 if endpoint is None else endpoint.direct_number,
    )


class _Membership(msgspec.Struct, frozen=True, omit_defaults=True):
    """An endpoint as a backend: its container's declaration, and the result of its health check."""

    declared: Declaration | None = None
    is_alive: bool | None = None
    reason: str = ""


def with_backends(endpoint: Endpoint, view: View) -> Endpoint:
    """Return an announcement with the port's backends, so that other hosts get them without the store."""
    services = {}
    for id, backend in sorted(view.members("backends of port", endpoint.port).items()):
        assert isinstance(backend, Backend)
        declared = backend.declared and replace(backend.declared, sequence=0, is_drained=False).publishing(())
        if (health := view.get(BackendHealth, id)) is not None:
            services[backend.service] = _Membership(declared, health.is_alive, health.reason)
        elif declared is not None:
            services[backend.service] = _Membership(declared)
    return replace(endpoint, backends=msgspec.json.encode(services).decode()) if services else endpoint


def granted_backends(endpoint: Endpoint, services: Container[str]) -> tuple[str, list[str]]:
    """Return a confined host's `Endpoint.backends` within these services, and the others that it declares.

    An entry without a declaration adds no backend, so it needs no grant.
    """
    try:
        announced = msgspec.json.decode(endpoint.backends or "{}", type=dict[str, _Membership])
    except (msgspec.DecodeError, Invalid, RecursionError):
        return "", []
    granted = {
        id: replace(its, declared=its.declared and replace(its.declared, is_confined=True).publishing(()))
        for id, its in announced.items()
        if id in services or its.declared is None
    }
    return msgspec.json.encode(granted).decode() if granted else "", sorted(announced.keys() - granted.keys())


def backends_of(endpoint: Endpoint) -> list[Backend | BackendHealth]:
    """Return the records in an announcement. If they can't be read, only the store's records count."""
    found: list[Backend | BackendHealth] = []
    port, network, host, ips = endpoint.port, endpoint.network, endpoint.host, endpoint.fixed_ips
    try:
        for id, its in msgspec.json.decode(endpoint.backends or "{}", type=dict[str, _Membership]).items():
            found.append(
                Backend(service=id, port=port, network=network, ips=ips, slots=(0,), declared=its.declared)
            )
            if its.is_alive is not None:
                found.append(
                    BackendHealth(service=id, port=port, host=host, is_alive=its.is_alive, reason=its.reason)
                )
    except (msgspec.DecodeError, Invalid, RecursionError):
        return []
    return found
