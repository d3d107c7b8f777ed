"""Multicast between the networks of a router that is asked to route it: once, on the sender's host.

    GATEWAY   from a subnet of the router to a group, with hops left --> L2, in the name of the router
    L2        the copies of `multicast.py`, and those for subscribers in the router's other networks

A routed copy belongs to its subscriber's network, so other hosts and filters treat it as one sent there.

Rule 1: only packets from an address of the router's subnet are routed (reverse path forwarding), so an
endpoint that forwards multicast between the same networks makes no loop.
Rule 2: physical networks take no part, because every host would route the same packet from the wire.
Rule 3: a packet is routed only if it fits into all of these networks. The switch can't fragment it.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from plait.apps.multicast import Copy, apart, copies_to, in_parts
from plait.flows.actions import check_mtu
from plait.flows.address_numbers import mac_number, multicast_mac, prefix_match
from plait.flows.flow import Flow, Group, flow
from plait.flows.fork import fork_of
from plait.flows.matches import MULTICAST
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, OVERSIZE, ROUTER
from plait.model.addresses import is_routable_group
from plait.model.entities import Network
from plait.model.routers import RouterInterface
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, dec_ttl, goto, instructions, set_field
from plait.wire.openflow.oxm import Value, match

_GROUPS = {4: "224.0.0.0/4", 6: "ff00::/8"}
_PRIORITY = 105
"""Above the flows for the subscribers of the sender's network alone."""
_TO_L2 = goto(Table.L2)


class _Link(NamedTuple):
    """A network that packets are routed to, and the router's interface there."""

    network: Network
    interface: RouterInterface


def network(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the routes of multicast that endpoints of this host send in a network, subnet by subnet."""
    interfaces = lens.multicast_interfaces(id)
    network = lens.network(id)
    if not interfaces or network is None or not lens.takes_part(id):
        return
    for subnet in sorted({each.subnet for each in interfaces}):
        near = [each for each in interfaces if each.subnet == subnet]
        router, links = lens.router(near[0].router), _links(lens, near)
        if router is not None and links:
            sent: dict[str, Value] = {**NETWORK.is_(network.vni), **prefix_match(near[0].prefix, "src")}
            marked = ROUTER.set(router.vni) + _size_check(lens, network, links)
            yield from _to_router(sent, near[0].version, marked)
            yield from _copied(lens, network, links, {**sent, **ROUTER.is_(router.vni), **OVERSIZE.is_(0)})


def _links(lens: Lens, interfaces: Sequence[RouterInterface]) -> list[_Link]:
    """Return the other networks that the routers of one subnet are on, each once."""
    links: dict[str, _Link] = {}
    for near in interfaces:
        for far in lens.answers_for(near.router):
            is_link = (far.router, far.version) == (near.router, near.version) and far.network != near.network
            if is_link and (network := lens.network(far.network)) is not None and network.physical is None:
                links.setdefault(network.id, _Link(network, far))
    return [links[id] for id in sorted(links)]


def _size_check(lens: Lens, network: Network, links: Sequence[_Link]) -> bytes:
    """Return the action of rule 3; none where no network is smaller than the sender's."""
    own_bytes = lens.mtu_bytes(network) or 0
    smallest_bytes = min(lens.mtu_bytes(each.network) or own_bytes for each in links)
    if smallest_bytes >= own_bytes:
        return b""
    return check_mtu(smallest_bytes)


def _to_router(sent: dict[str, Value], version: int, marked: bytes) -> Iterator[Flow]:
    """A packet without hops left stays in its network, and causes no error (RFC 1812, 5.3.1)."""
    to_groups = {**sent, **prefix_match(_GROUPS[version], "dst"), **MULTICAST}
    yield flow(Table.GATEWAY, 90, match(**to_groups), instructions(apply(marked), _TO_L2))
    for ttl in (0, 1):
        yield flow(Table.GATEWAY, 91, match(**to_groups, nw_ttl=ttl), _TO_L2)


def _copied(
    lens: Lens, network: Network, links: Sequence[_Link], routed: dict[str, Value]
) -> Iterator[Flow | Group]:
    """A flow for each group that has subscribers in another network."""
    far: dict[str, list[Copy]] = {}
    for link in links:
        hop = NETWORK.set(link.network.vni) + set_field("eth_src", mac_number(link.interface.mac)) + dec_ttl()
        for address, members in lens.subscribers(link.network.id):
            if is_routable_group(address) and (":" in address) == (link.interface.version == 6):
                copies = copies_to(lens, link.network, members)
                far.setdefault(address, []).extend(
                    Copy(hop + each.actions, is_last=each.is_last) for each in copies
                )
    near, fork = dict(lens.subscribers(network.id)), fork_of(network.vni)
    for address, routed_copies in far.items():
        destination = {**routed, **prefix_match(address, "dst")}
        everyone = (*copies_to(lens, network, near.get(address, ())), *routed_copies)
        at_once, parts = in_parts(everyone, destination, _PRIORITY, fork)
        if parts:
            yield fork
            yield from parts
        matched = match(**destination, eth_dst=multicast_mac(address))
        yield flow(Table.L2, _PRIORITY, matched, apply(*map(apart, at_once)) if at_once else b"")
