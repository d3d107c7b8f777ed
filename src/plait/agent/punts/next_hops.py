"""A router's ARP and ND requests for an address that no endpoint is known to have, but that a port may hold.

    a routed packet without a next hop --> a request to the ports with unknown addresses, the packet waits
        --> the holder's host learns the address (`learning.py`) --> its flow --> the packet goes on
        --> no reply --> the ICMP error
    a route whose next hop is missing  --> each host asks its own ports that may hold it, until one replies

The second kind needs no packet. So it also finds a further next hop of an ECMP route, and one that only
packets from an external network need.

In a network that is shared by EVPN, the border asks its own neighbours meanwhile, and sends the error.

A packet goes on in NEIGHBOUR with the registers that it had, so it is neither counted nor translated twice,
and the receiver's security groups judge it as any other. A packet of over 1,232 bytes is lost,
because the agent gets only as much as an ICMP error quotes.

Source: RFC 1812, section 3.3.2; RFC 4861, section 7.2.2.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address
from time import monotonic
from typing import NamedTuple

from plait.agent.engine import Engine
from plait.agent.part import ConnectionPart
from plait.agent.punts.dispatch import Onward, Punted, reply_actions
from plait.agent.punts.icmp_errors import answer_with
from plait.agent.punts.router_advertisements import Send
from plait.agent.punts.uplink_neighbours import sender_without_address
from plait.apps.resolve import next_hop_key
from plait.apps.route import next_hop_actions
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK
from plait.model.entities import Network, Port
from plait.model.networks.flooding import REQUESTS, is_switch_port, is_within_pair
from plait.model.routing.routers import Router, RouterInterface
from plait.model.routing.topology import Hop, span
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.protocols.identity import service_mac
from plait.runtime.tasks import wait_until
from plait.wire.errors import MalformedMessage
from plait.wire.icmp import IcmpError
from plait.wire.internet import ETH_IPV6, ETHERNET_HEADER_BYTES
from plait.wire.offender import offender
from plait.wire.openflow.actions import CONTROLLER, dec_ttl, output, resubmit, set_field
from plait.wire.resolution import Sender, encode_probe, encode_question

REQUESTS_FOR_PACKET, REQUEST_PAUSE_S = 3, 1.0
"""Source: RFC 4861, section 10."""
ROUTE_PAUSE_S = 5.0
"""The time between two requests for a route's missing next hop."""
MAX_PACKETS = 3
"""The packets that wait for one address; a further one replaces the oldest."""
MAX_OF_PORT, MAX_ADDRESSES = 16, 256
"""The addresses that are requested at a time for one input port, and for all. Beyond that, the sender gets
its error at once, so a port that scans a subnet neither floods it nor crowds out other ports."""


class _Target(NamedTuple):
    network: str
    address: str


_Answer = bytes | Onward | None


class _Held(NamedTuple):
    """`actions`: those that the packet still needs before NEIGHBOUR. `error` returns the sender's error."""

    punted: Punted
    actions: bytes
    error: Callable[[], _Answer]


@dataclass(slots=True)
class _Resolution:
    """An address that is requested."""

    interface: RouterInterface
    ofport: int
    due_at: float
    requests_left: int = REQUESTS_FOR_PACKET
    packets: list[_Held] = field(default_factory=list)


class NextHops(ConnectionPart):
    """Sends these requests, and holds the packets that wait for the replies."""

    def __init__(self, engine: Engine, send: Send) -> None:
        self._engine = engine
        self._send = send
        self._resolutions: dict[_Target, _Resolution] = {}
        self._routes_due_at: float | None = 0.0
        self._wake = asyncio.Event()
        engine.on_dirty(lambda dirty: self._check_routes(), "routes", "next hop", "ofport", "port")

    def answer(self, punted: Punted) -> _Answer:
        """Hold a packet whose next hop a port may hold, or return its ICMP error. Raises MalformedMessage."""
        return self._hold(punted, partial(answer_with, self._engine.view, IcmpError.NO_HOST, punted))

    def answer_without_error(self, punted: Punted) -> _Answer:
        """As `answer`, for a packet whose next hop may also be a foreign machine."""
        return self._hold(punted, lambda: None)

    def _hold(self, punted: Punted, error: Callable[[], _Answer]) -> _Answer:
        hop, actions = _missing_hop(self._engine.view, punted)
        if hop is None or hop.address is None:
            return error()
        target = _Target(hop.interface.network, hop.address)
        if self._is_resolved(target):
            return _onward(punted, actions)
        if target not in self._resolutions:
            of_port = sum(other.ofport == punted.ofport for other in self._resolutions.values())
            if of_port >= MAX_OF_PORT or len(self._resolutions) >= MAX_ADDRESSES:
                return error()
            self._resolutions[target] = _Resolution(hop.interface, punted.ofport, due_at=0.0)
            self._wake.set()
        packets = self._resolutions[target].packets
        packets[:] = [*packets, _Held(punted, actions, error)][-MAX_PACKETS:]
        return None

    def answerable(self) -> list[Onward]:
        """Return the packets whose next hops the switch has now."""
        resolved = [
            self._resolutions.pop(each) for each in list(self._resolutions) if self._is_resolved(each)
        ]
        packets = (held for each in resolved for held in each.packets)
        return [onward for held in packets if (onward := _onward(held.punted, held.actions))]

    def switch_connected(self) -> None:
        self._check_routes()

    async def run(self) -> None:
        while True:
            self._wake.clear()
            for frame, actions in list(self.due(monotonic())):
                await self._send(frame, actions)
            deadlines = (self._routes_due_at, *(each.due_at for each in self._resolutions.values()))
            await wait_until(self._wake, min((at for at in deadlines if at is not None), default=None))

    def due(self, now: float) -> Iterator[tuple[bytes, bytes]]:
        """Yield the requests and errors that are due, each with its actions."""
        view = self._engine.view
        for target, resolution in list(self._resolutions.items()):
            network = view.get(Network, target.network)
            if now < resolution.due_at:
                continue
            if resolution.requests_left and network is not None:
                resolution.requests_left -= 1
                resolution.due_at = now + REQUEST_PAUSE_S
                request = encode_question(
                    _flooding_sender(view, network, resolution.interface), target.address
                )
                yield request, NETWORK.set(network.vni) + resubmit(Table.L2)
            else:
                for held in self._resolutions.pop(target).packets:
                    yield from _error(held)
        if self._routes_due_at is not None and now >= self._routes_due_at:
            requests = list(_route_requests(view))
            self._routes_due_at = now + ROUTE_PAUSE_S if requests else None
            yield from requests

    def _check_routes(self) -> None:
        """Ask soon: a port or a route is new. By then the switch has the flows that admit the reply."""
        if next(self._engine.view.next_hops(), None) is not None:
            soon = monotonic() + REQUEST_PAUSE_S
            self._routes_due_at = soon if self._routes_due_at is None else min(self._routes_due_at, soon)
            self._wake.set()

    def _is_resolved(self, target: _Target) -> bool:
        """Return whether the switch can deliver a routed packet to the address."""
        network, address = self._engine.view.get(Network, target.network), ip_address(target.address)
        key = None if network is None else next_hop_key(network.vni, address.version, int(address))
        flows = self._engine.compiler.flows
        return key is not None and key in flows and self._engine.has_flows_of(flows[key].owner)


def _missing_hop(view: View, punted: Punted) -> tuple[Hop | None, bytes]:
    """Return a packet's next hop if a port with unknown addresses may hold it, and the actions to it.

    A packet from NEIGHBOUR has its next hop already. One from ROUTE has met a route without a usable one.
    """
    lens = Lens(view)
    if punted.table == Table.ROUTE:
        about = offender(punted.frame)
        router = next((router for router in view.all(Router) if router.vni == punted.router), None)
        if about is None or router is None:
            return None, b""
        destination = span(str(ip_address(about.destination)))
        routes = (route for route in lens.routes(router.id) if span(route.prefix).covers(destination))
        route = max(routes, key=lambda route: route.bits, default=None)
        for hop in () if route is None else route.hops:
            if (network := lens.network(hop.interface.network)) is not None and _floods(lens, network):
                return hop, dec_ttl() + next_hop_actions(lens, hop, network)
        return None, b""
    network = next((network for network in view.all(Network) if network.vni == punted.vni), None)
    if network is None or not _floods(lens, network):
        return None, b""
    address = str(IPv6Address(punted.next_hop_v6) if _is_v6(punted) else IPv4Address(punted.next_hop))
    interface = _interface_for(view, network.id, address)
    return None if interface is None else Hop(interface, address), b""


def _floods(lens: Lens, network: Network) -> bool:
    return lens.group_number(network.id, REQUESTS) is not None


def _interface_for(view: View, network: str, address: str) -> RouterInterface | None:
    """Return a router's interface in the subnet of `address`."""
    interfaces = view.topology.interfaces_on(network)
    return next((each for each in interfaces if span(each.prefix).covers(span(address))), None)


def _flooding_sender(view: View, network: Network, interface: RouterInterface) -> Sender:
    """Return the sender of a flooded request: the router, but on a physical network this host.

    All hosts have the router's MAC, so a physical switch must not see it.
    """
    if network.physical is None:
        return Sender(interface.mac, interface.address)
    return sender_without_address(view.host, network.id, interface.version)


def _route_requests(view: View) -> Iterator[tuple[bytes, bytes]]:
    """Yield a request for each missing next hop to each of this host's ports that may hold it.

    The reply to a probe claims a single address of a pair (`claims.py`). IPv6 gets no such probe, because an
    endpoint that is just adding the address would take it for a duplicate.
    """
    for network, address in set(view.next_hops()):
        interface = _interface_for(view, network, address)
        if interface is None or view.has_next_hop(network, address):
            continue
        for id in view.members("plugged in", network):
            port, endpoint = view.get(Port, id), view.endpoint(id)
            if port is None or endpoint is None or endpoint.ofport is None:
                continue
            if _may_take(view, port, address):
                yield (
                    encode_question(Sender(interface.mac, interface.address), address),
                    output(endpoint.ofport),
                )
            elif address in port.shared_ips and ":" not in address:
                yield encode_probe(service_mac(network).hex(":"), address), output(endpoint.ofport)


def _may_take(view: View, port: Port, address: str) -> bool:
    """Return whether a port with unknown addresses gets a free address that it replies for."""
    subnets = Lens(view).subnets(port.network)
    macs = (pair.mac or port.mac for pair in port.address_pairs)
    return is_switch_port(port) or any(is_within_pair(port, subnets, address, mac) for mac in macs)


def _onward(punted: Punted, actions: bytes) -> Onward | None:
    """Return a packet as it goes on; None if the agent got only its beginning."""
    at, before_bytes = (4, 40) if _is_v6(punted) else (2, 0)
    packet = punted.frame[ETHERNET_HEADER_BYTES:]
    if len(packet) < before_bytes + int.from_bytes(packet[at : at + 2], "big"):
        return None
    registers = b"".join(set_field(name, value) for name, value in punted.registers)
    return Onward(punted.frame, registers + actions + resubmit(Table.NEIGHBOUR), punted.ofport or CONTROLLER)


def _error(held: _Held) -> Iterator[tuple[bytes, bytes]]:
    with suppress(MalformedMessage):
        error = held.error()
        if isinstance(error, Onward):
            yield error.frame, error.actions
        elif error:
            yield error, reply_actions(Punt.NO_HOST, error, held.punted.ofport)


def _is_v6(punted: Punted) -> bool:
    return int.from_bytes(punted.frame[12:14], "big") == ETH_IPV6
