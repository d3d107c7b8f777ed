"""The router, network and endpoint behind a backend given by address, which has no logical port.

Such a backend is whatever the service's clients reach at the address. After DNAT, a client's packets are
routed as if the client had sent them to that address, so its egress rules, SNAT and the drop flows that
protect the host apply unchanged. The client's conntrack zone for NAT then holds two connections, the
service's and that of SNAT, so two tables clear a packet's conntrack state between the lookups:

    HAIRPIN    to the address   --> `ct_clear` --> EGRESS
    RESTORE    from the address --> `ct_clear` --> the service's connection (`service_connections.py`)

External clients of a published service reach such a backend like any other if an endpoint has the address.
Otherwise they reach it only through the external network on which they arrived (`published.py`).
"""

from collections.abc import Iterator

from plait.model.entities import Network
from plait.model.routing.routers import Router
from plait.model.routing.topology import span
from plait.model.services import Backend, Service
from plait.model.view.lens import Lens
from plait.model.view.packet_path import is_outward, longest_route, network_of, router_to
from plait.model.view.records import ResolvedEndpoint


def _is_on_link(lens: Lens, service: Service, address: str) -> bool:
    return any(span(subnet.prefix).covers(span(address)) for subnet in lens.subnets(service.network))


def _candidate_routers(lens: Lens, service: Service, address: str) -> list[Router]:
    """Return the routers that might lead from a service's network to a backend's `address`, sorted by id.

    These have an interface of the address's IP version on that network. An on-link address needs no router,
    so its list is empty.
    """
    destination = span(address)
    if _is_on_link(lens, service, address):
        return []
    ids = {
        interface.router
        for interface in lens.interfaces_on(service.network)
        if interface.version == destination.version
    }
    return [router for id in sorted(ids) if (router := lens.router(id)) is not None]


def router_for(lens: Lens, service: Service, address: str) -> Router | None:
    """Return the router that forwards packets from the service's network to a backend's `address`.

    It is the router on that network with the longest route to the address, or else one with an external
    gateway; of equals, the first by id. Return None if there is none, or if the address is on-link.
    """
    return router_to(address, _candidate_routers(lens, service, address), lens.routes)


def network_for(lens: Lens, service: Service, address: str) -> str | None:
    """Return the id of the network whose subnet contains a backend's `address`.

    The network is the service's own, or one that is connected to the router that `router_for` returns.
    Return None for any other address, such as an external one.
    """
    if _is_on_link(lens, service, address):
        return service.network
    router = router_for(lens, service, address)
    return None if router is None else network_of(address, lens.routes(router.id))


def local_owner(lens: Lens, service: Service, address: str) -> ResolvedEndpoint | None:
    """Return the local endpoint that has a backend's `address`, as its own or as a shared one; else None.

    The address is looked up in the network that `network_for` returns. A next hop to it does not count.
    """
    network = network_for(lens, service, address)
    return None if network is None else lens.holder(network, address)


def checkable_owner(lens: Lens, service: Service, address: str) -> ResolvedEndpoint | None:
    """Return the local endpoint that owns a backend's `address`, if the service may health-check it.

    The endpoint must belong to the service's project (tenant). Probes have a source in the endpoint's own
    subnet, so they could otherwise pass security group rules that block other projects.
    """
    owner = local_owner(lens, service, address)
    port = None if owner is None else lens.port(owner.id)
    return owner if port is not None and port.project == service.project else None


def endpoint_for(lens: Lens, service: Service, backend: Backend, address: str) -> ResolvedEndpoint | None:
    """Return the endpoint, on any host, that is a service's `backend`; None if none is known.

    It is found by the backend's logical port. A backend given by address is found by `address`, which is one
    of its addresses. That fails in networks with on-demand lookup, because hosts would not agree on the
    result.
    """
    if backend.port is not None:
        return lens.endpoint(backend.port)
    network = network_for(lens, service, address)
    return None if network is None or lens.asks(network) else lens.endpoint_at(network, address)


def egress_router(lens: Lens, service: Service, address: str, external: Network) -> Router | None:
    """Return the router by which a service reaches a backend's `address` through the network `external`.

    It is the first router by id on the service's network that has its gateway on `external`, and routes the
    address out by that gateway. Return None if there is none.
    """
    for router in _candidate_routers(lens, service, address):
        has_gateway = router.gateway is not None and router.gateway.network == external.id
        if has_gateway and is_outward(router, lens.routes(router.id), lens.subnets(external.id), address):
            return router
    return None


def ofports_at(lens: Lens, service: Service, address: str) -> Iterator[int]:
    """Yield the OpenFlow ports of the local endpoints that receive packets for a backend's `address`.

    Such an endpoint has the address, in the service's network or behind one of that network's routers. Or it
    is the next hop of such a router's longest route to the address, if that route has only one next hop.
    """
    next_hops = {(service.network, address)}
    for router in _candidate_routers(lens, service, address):
        route = longest_route(lens.routes(router.id), address)
        if route is not None and len(route.hops) == 1:
            next_hops.add((route.hops[0].interface.network, route.hops[0].address or address))
    for next_hop in sorted(next_hops):
        if (owner := lens.holder(*next_hop)) is not None and owner.ofport is not None:
            yield owner.ofport
