"""Router advertisements of a network, and when they are sent unasked.

Each router on the network has one advertisement, with the subnets that it is on. Subnets without a router
share one more, which announces no router.
"""

from collections.abc import Collection, Iterable, Iterator
from ipaddress import IPv6Network
from itertools import zip_longest

import msgspec

from plait.model.entities import Ipv6Mode, Network, Port, Subnet
from plait.model.routing.routers import RouterInterface
from plait.protocols.assignment import search_of, servers_of
from plait.protocols.identity import link_local, service_mac
from plait.protocols.lease import default_router
from plait.wire.router_advertisement import ALL_NODES, Advertisement, Prefix

LONGEST_PAUSE_S, SHORTEST_PAUSE_S = 600.0, 200.0
"""Between unsolicited advertisements: RFC 4861, 6.2.1, MaxRtrAdvInterval and MinRtrAdvInterval."""
FIRST_PAUSE_S, FIRST_COUNT = 16.0, 3
"""The first few come sooner (RFC 4861, section 10), also after every change."""
ROUTER_LIFETIME_S = 1800
"""Three times the longest pause, so that two lost ones don't matter; DNS servers and routes count as long."""
PREFIXES_AT_ONCE = 16
ROUTES_AT_ONCE = 8


def advertisements_of(
    network: Network,
    subnets: Iterable[Subnet],
    interfaces: Iterable[RouterInterface],
    mtu_bytes: int | None,
    *,
    own: Collection[str],
) -> tuple[Advertisement, ...]:
    """Return all advertisements for endpoints that have addresses of the subnets `own` (ids).

    Other prefixes are announced as on-link only: port security would drop packets from addresses that an
    endpoint made of them.
    """
    serving = {
        subnet.id: subnet
        for subnet in sorted(subnets, key=lambda each: each.id)
        if subnet.version == 6 and subnet.ipv6_mode is not Ipv6Mode.OFF
    }
    on_it = sorted((each for each in interfaces if each.subnet in serving), key=lambda each: each.id)
    by_router: dict[str, list[RouterInterface]] = {}
    for interface in on_it:
        by_router.setdefault(interface.router, []).append(interface)
    advertisements: list[Advertisement] = []
    for on_router in by_router.values():
        is_default = any(default_router(serving[each.subnet], on_it) == each.address for each in on_router)
        router = Advertisement(
            mac=(mac := bytes.fromhex(on_router[0].mac.replace(":", ""))),
            source=link_local(mac),
            lifetime_s=ROUTER_LIFETIME_S if is_default else 0,
            mtu_bytes=mtu_bytes,
            routes=_routes(
                [serving[each.subnet] for each in on_router], {each.address for each in on_router}
            ),
        )
        advertisements += _filled(router, [serving[each.subnet] for each in on_router], own)
    unrouted = [subnet for subnet in serving.values() if all(each.subnet != subnet.id for each in on_it)]
    if unrouted:
        mac = service_mac(network.id)
        advertisements += _filled(
            Advertisement(mac=mac, source=link_local(mac), mtu_bytes=mtu_bytes), unrouted, own
        )
    return tuple(advertisements)


def answer_destination(port: Port, source: bytes | None) -> bytes:
    """Return the address to which the answer to a port's solicitation from `source` goes (RFC 4861, 6.2.6).

    A bare-metal machine gets its frames at its own MAC, and iPXE drops such a frame if it is for all nodes.
    """
    return source if port.is_bare_metal and source is not None and any(source) else ALL_NODES


def withdrawals(before: Iterable[Advertisement], after: Iterable[Advertisement]) -> tuple[Advertisement, ...]:
    """Return advertisements that withdraw routers and prefixes of `before` which no longer exist.

    Source: RFC 4861, 6.2.5 and 6.2.8 (a lifetime of 0).
    """
    routers = {each.mac for each in after}
    prefixes = {each.prefix for advertisement in after for each in advertisement.prefixes}
    withdrawn = []
    for advertisement in before:
        gone = tuple(
            msgspec.structs.replace(each, valid_s=0, preferred_s=0)
            for each in advertisement.prefixes
            if each.prefix not in prefixes
        )
        if gone or advertisement.mac not in routers:
            withdrawn.append(
                msgspec.structs.replace(advertisement, lifetime_s=0, prefixes=gone, extra_s=0)
                if advertisement.mac not in routers
                else msgspec.structs.replace(advertisement, prefixes=gone)
            )
    return tuple(withdrawn)


def _filled(router: Advertisement, subnets: list[Subnet], own: Collection[str]) -> Iterator[Advertisement]:
    """Yield a router's advertisement of subnets, split if there are many: receivers join the parts (RFC 4861,
    6.2.3)."""
    modes = {subnet.ipv6_mode for subnet in subnets if subnet.id in own}
    whole = msgspec.structs.replace(
        router,
        is_managed=Ipv6Mode.STATEFUL in modes,
        has_other=Ipv6Mode.STATELESS in modes,
        dns=servers_of(subnets, lambda subnet: subnet.dns),
        search=search_of(subnets),
        extra_s=ROUTER_LIFETIME_S,
    )
    prefixes = tuple(
        Prefix(IPv6Network(subnet.prefix), subnet.ipv6_mode.is_autonomous and subnet.id in own)
        for subnet in subnets
    )
    parts = zip_longest(
        (prefixes[at : at + PREFIXES_AT_ONCE] for at in range(0, len(prefixes), PREFIXES_AT_ONCE)),
        (router.routes[at : at + ROUTES_AT_ONCE] for at in range(0, len(router.routes), ROUTES_AT_ONCE)),
        fillvalue=(),
    )
    for some_prefixes, some_routes in parts:
        yield msgspec.structs.replace(whole, prefixes=some_prefixes, routes=some_routes)


def _routes(subnets: Iterable[Subnet], addresses: Collection[str]) -> tuple[IPv6Network, ...]:
    """Return the subnets' routes that lead by this router; advertisements can carry no others (RFC 4191)."""
    routes = dict.fromkeys(
        IPv6Network(route.destination)
        for subnet in subnets
        for route in subnet.routes
        if route.next_hop in addresses and route.destination != "::/0"
    )
    return tuple(routes)


class Schedule:
    """When a network's advertisements go out unasked (RFC 4861, 6.2.4). Time and jitter are arguments."""

    def __init__(self) -> None:
        self._sent = 0
        self.due = 0.0

    def changed(self, now: float) -> None:
        """Advertise at once, and soon again, because the contents have changed or an endpoint is new."""
        self._sent = 0
        self.due = now

    def sent(self, now: float, jitter: float) -> None:
        """Plan the next advertisement after one that was sent at `now`; `jitter` is random, 0 to 1."""
        self._sent += 1
        pause_s = SHORTEST_PAUSE_S + jitter * (LONGEST_PAUSE_S - SHORTEST_PAUSE_S)
        self.due = now + (min(pause_s, FIRST_PAUSE_S) if self._sent < FIRST_COUNT else pause_s)
