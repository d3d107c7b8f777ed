"""Between a router here and those elsewhere, by EVPN: both route, and between them is the router's own VNI.

ROUTE     a prefix learned by BGP --> to the far router's MAC, in the router's VNI --> TRANSPORT
          behind several routers --> one of them by a hash of the connection, as with next hops (`route.py`)
CLASSIFY  from a tunnel, in the router's VNI --> ROUTE, and from there to an endpoint of this host
LOCAL     a ping of a gateway's address --> back to the far router, which CLASSIFY has noted

All routers of a host share one MAC, because Linux bridges expect one MAC for each VTEP. Limits: a far router
that dies silently keeps its part of the connections until BGP's hold time ends, and packets from far routers
reach endpoints only, not external networks.

Source: RFC 9135, 5 (symmetric IRB), and RFC 9136, 4.4.1 (without an interface between).
"""

from collections.abc import Iterator

from plait.apps.route import by_links
from plait.apps.router_rules import route_priority
from plait.apps.transport import into_tunnel
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import IP_TYPES
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, NETWORK, ROUTER
from plait.model.routers import router_mac, segment_between
from plait.model.topology import span
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions, move, set_field
from plait.wire.openflow.oxm import match

_TO_ROUTE = goto(Table.ROUTE)
_TO_TRANSPORT = goto(Table.TRANSPORT)


def router(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows between one router and those elsewhere, in both directions."""
    router = lens.router(id)
    if router is None or not router.speaks_bgp:
        return
    segment = segment_between(router)
    tunnel, here = lens.tunnel(segment.transport), lens.here()
    if tunnel is None or here is None:
        return
    # To a gateway host other hosts send by the same VNI what is to leave, to other MACs.
    came = {"tun_id": router.vni, "eth_dst": mac_number(router_mac(here.vtep))}
    back = move("tun_ipv6_src", "tun_ipv6_dst", 128) if ":" in here.vtep else move("tun_src", "tun_dst", 32)
    names = NETWORK.set(router.vni) + ROUTER.set(router.vni) + FROM_TUNNEL.set(1)
    arrived = instructions(apply(names, back), _TO_ROUTE)
    for each in lens.tunnels_in(segment.transport):
        for eth_type in IP_TYPES:
            yield flow(Table.CLASSIFY, 100, match(in_port=each, **came, eth_type=eth_type), arrived)
    yield from into_tunnel(lens, segment, tunnel)


def prefix(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the route to one prefix."""
    learned = lens.remote_prefix(id)
    router = None if learned is None else lens.router(learned.router)
    here = lens.here()
    if learned is None or router is None or here is None:
        return
    as_router = NETWORK.set(router.vni) + set_field("eth_src", mac_number(router_mac(here.vtep)))
    links = [
        as_router + set_field("eth_dst", mac_number(each.mac)) + tunnel_to(each.vtep) for each in learned.via
    ]
    priority = route_priority(span(learned.prefix).bits, is_learned=True)
    destination = {**ROUTER.is_(router.vni), **prefix_match(learned.prefix, "dst")}
    yield from by_links(priority, destination, links, _TO_TRANSPORT)
