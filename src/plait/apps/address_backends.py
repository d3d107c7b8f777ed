"""A backend by address: whatever its service's clients reach at the address. Where its packets go.

An endpoint's packets are routed as if the endpoint had sent them to that address, so its egress rules, SNAT
and the guards of the host uplink apply unchanged. The port's zone then has two connections, the service's
and that of SNAT, and a tracker has to forget the one before it looks up the other:

    HAIRPIN    to the address   --> its connection is forgotten --> EGRESS
    RESTORE    from the address --> the same --> the service's connection (`service_connections.py`)

A published port reaches an endpoint's address like a port, and any other address only by its own external
network (`published.py`).
"""

from collections.abc import Iterator

from plait.model.entities import Network
from plait.model.routers import Router
from plait.model.services import Backend, Service
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.model.view.packet_path import is_outward, longest_route, network_of, router_to
from plait.model.view.records import ResolvedEndpoint


def _is_on_link(lens: Lens, service: Service, address: str) -> bool:
    return any(span(each.prefix).covers(span(address)) for each in lens.subnets(service.network))


def _routers(lens: Lens, service: Service, address: str) -> list[Router]:
    """Return the routers on the service's network for the address's IP version; none if it is on-link."""
    wanted = span(address)
    if _is_on_link(lens, service, address):
        return []
    ids = {each.router for each in lens.interfaces_on(service.network) if each.version == wanted.version}
    return [router for id in sorted(ids) if (router := lens.router(id)) is not None]


def router_for(lens: Lens, service: Service, address: str) -> Router | None:
    """Return the router that takes packets from the service's own network to the address."""
    return router_to(address, _routers(lens, service, address), lens.routes)


def network_for(lens: Lens, service: Service, address: str) -> str | None:
    """Return the network with the address's subnet, if the service's own network leads there."""
    if _is_on_link(lens, service, address):
        return service.network
    router = router_for(lens, service, address)
    return None if router is None else network_of(address, lens.routes(router.id))


def holder_of(lens: Lens, service: Service, address: str) -> ResolvedEndpoint | None:
    """Return the endpoint of this host that the service's clients reach at the address."""
    network = network_for(lens, service, address)
    return None if network is None else lens.holder(network, address)


def checked_holder(lens: Lens, service: Service, address: str) -> ResolvedEndpoint | None:
    """As `holder_of`, but only an endpoint of the service's project.

    Checks come from the endpoint's own subnet, which its rules may trust more than another project.
    """
    holder = holder_of(lens, service, address)
    port = None if holder is None else lens.port(holder.id)
    return holder if port is not None and port.project == service.project else None


def endpoint_for(lens: Lens, service: Service, backend: Backend, address: str) -> ResolvedEndpoint | None:
    """Return the endpoint, on any host, of a backend's port or address.

    An address has none in a network with on-demand lookup, because hosts would not agree on it.
    """
    if backend.port is not None:
        return lens.endpoint(backend.port)
    network = network_for(lens, service, address)
    return None if network is None or lens.asks(network) else lens.endpoint_at(network, address)


def leaves_by(lens: Lens, service: Service, address: str, external: Network) -> Router | None:
    """Return a router on the service's network that sends packets for the address to `external`."""
    for router in _routers(lens, service, address):
        is_there = router.gateway is not None and router.gateway.network == external.id
        if is_there and is_outward(router, lens.routes(router.id), lens.subnets(external.id), address):
            return router
    return None


def ofports_at(lens: Lens, service: Service, address: str) -> Iterator[int]:
    """Yield the switch's ports of this host's endpoints that have the address, or are its only next hop."""
    places = {(service.network, address)}
    for router in _routers(lens, service, address):
        route = longest_route(lens.routes(router.id), address)
        if route is not None and len(route.hops) == 1:
            places.add((route.hops[0].interface.network, route.hops[0].address or address))
    for place in sorted(places):
        if (holder := lens.holder(*place)) is not None and holder.ofport is not None:
            yield holder.ofport
