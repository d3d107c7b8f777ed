"""The network in which a label's site is served. Each proxy gets a port there.

Rule 1: an internal network comes last, because the proxies face the internet.
Rule 2: a site keeps its network, so that a new release can run beside the old one. But it leaves an internal
one as soon as all its containers share another: they may have joined their networks one by one.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from plait.features.https.model import HttpRoute
from plait.intent import Intent, NotFound
from plait.model.entities import Port
from plait.model.services import Backend, Service
from plait.store import keys
from plait.store.reads import read_all, read_below, read_objects


class Move(NamedTuple):
    """`ports`: the ids of the route's containers in the new network, by those in the present one."""

    route: HttpRoute
    ports: Mapping[str, str]


async def choose(intent: Intent, name: str, ports: Sequence[Port]) -> tuple[Port, Move | None]:
    """Return the port at which a container serves a name, and the move that the site needs for that."""
    if len(ports) == 1:
        return ports[0], None
    outer = [port for port in ports if not (await intent.networks.get(port.network)).is_internal]
    preferred = (outer or ports)[0]
    try:
        route = await intent.http_routes.get(name)
        service = await intent.services.get(route.service)
    except NotFound:
        return preferred, None
    present = next((port for port in ports if port.network == service.network), preferred)
    if route.is_declared and present.network == service.network and present not in outer:
        for port in outer:
            if (moved := await _ports_beside(intent, route, service, port)) is not None:
                return port, Move(route, moved)
    return present, None


async def _ports_beside(
    intent: Intent, route: HttpRoute, service: Service, own: Port
) -> dict[str, str] | None:
    """Return `Move.ports` for the network of `own`; None unless each container has a port there."""
    former = await read_objects(
        intent.store, Port, (keys.port(service.network, id) for id in route.containers)
    )
    # A confined host may change no other host's backends, and its grants may lack the new service.
    if await read_all(intent.store, {keys.confined(port.host or "") for port in (own, *former)}):
        return None
    there = await read_below(intent.store, Port, keys.port.prefix(own.network))
    by_container = {(port.host, port.namespace): port.id for port in there if port.namespace}
    moved = {port.id: by_container.get((port.host, port.namespace or ""), "") for port in former}
    return moved if all(map(moved.get, route.containers)) else None


async def carry_out(intent: Intent, move: Move, service: Service) -> None:
    """Give a site to a service, with all its containers, whose own agents see no reason to act."""
    former, backends = move.route.service, list[Backend]()
    if service.is_auxiliary:  # A container joins the service of `plait.service` in each of its networks.
        backends = await read_objects(intent.store, Backend, (keys.backend(former, id) for id in move.ports))
    for backend in backends:
        if backend.declared is not None:
            await intent.declarations.declare(service.id, move.ports[backend.key], backend.declared)
    await intent.http_routes.move(move.route, service=service.id, ports=move.ports)
    with suppress(NotFound):
        if (await intent.services.get(former)).is_auxiliary:
            await intent.services.delete(former, cascade=True)
