"""Multicast goes to subscribers only: each multicast group with subscribers has a group of the switch.

The sender's host sends one copy to every subscriber of its own and one to every other host that has some;
those hand it to their own only, because what came from a tunnel never leaves for one. A copy for a filtered
port has to pass its policy like anything else. Without subscribers there is no flow: a drop.

    L2        up to 100 copies; more than that: a copy for each hundred --> COPIES
    COPIES    the copies of one hundred

A meter that drops a copy ends all that is done afterwards. So a copy for a port with a rate limit goes
through a connection tracker, which has it looked up by itself. So does one that a port tap copies again,
because these actions would not fit beside a hundred others.

A tracker adds expired fragments of others to the packet that passes it (see `tracking.py`). They would join
all copies that follow, and leave by their tunnels. So copies that pass a tracker come last.

Multicast between the networks of a router that is asked to route it: once, on the sender's host.

    GATEWAY   from a subnet of the router to a group, with hops left --> L2, in the name of the router
    L2        the copies above, and those for subscribers in the router's other networks

A routed copy belongs to its subscriber's network, so other hosts and filters treat it as one sent there.

Rule 1: only packets from an address of the router's subnet are routed (reverse path forwarding), so an
endpoint that forwards multicast between the same networks makes no loop.
Rule 2: physical networks take no part, because every host would route the same packet from the wire.
Rule 3: a packet is routed only if it fits into all of these networks. The switch can't fragment it.

A fork is a copy that the switch looks up like one that has just come in, from COPIES on.

Open vSwitch translates all that is done to a packet into one list of datapath actions. The list ends at
64 KiB, and what follows is not done. A copy that is looked up by itself has a list of its own.

Without a connection tracker only one thing makes the datapath look a packet up again: a group that selects
a bucket by the datapath's hash. This one has a single bucket. It works once for a packet, since its hash is
known from then on. `ofproto/trace` does not follow the copy.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from plait.apps.hooks import FEATURE_PORT_TAPS
from plait.apps.qos import rate_limit
from plait.apps.tracking import ZONE_OF_RECEIVER, PortFilter, filter_of, ingress_policy_actions
from plait.flows.actions import check_mtu, tunnel_to
from plait.flows.address_numbers import mac_number, multicast_mac, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.matches import MULTICAST
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.registers import LINK, NETWORK, OUT_PORT, OVERSIZE, ROUTER
from plait.flows.tables.routing import GatewayTable
from plait.flows.tables.switching import CopiesTable, L2Table
from plait.model.addresses import is_routable_group
from plait.model.entities import Network
from plait.model.flooding import RESERVED
from plait.model.qos import TrafficDirection
from plait.model.routers import RouterInterface
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import (
    apply,
    clone,
    ct,
    dec_ttl,
    goto,
    group,
    instructions,
    output,
    resubmit,
    set_field,
)
from plait.wire.openflow.mods import GroupType, bucket
from plait.wire.openflow.oxm import Value, match

COPIES_AT_ONCE = 100
"""Each takes up to 300 bytes of the 64 KiB that Open vSwitch has for the actions of one packet."""
_GROUPS = {4: "224.0.0.0/4", 6: "ff00::/8"}
FORK = Group(0x7FFFFFFF, GroupType.SELECT, bucket(resubmit(Table.COPIES), weight=1))
"""The group that forks a copy. Every switch has it."""


_FORKS_OF_NETWORKS = 0x8F000000


class PacketCopy(NamedTuple):
    """The actions for one copy. `changes_packet`: later actions would see a changed packet.

    `is_last`: only others of this kind may follow.
    """

    actions: bytes
    changes_packet: bool = True
    is_last: bool = False


def network_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows to the multicast groups of one network that have subscribers."""
    network = lens.network(id)
    if network is None:
        return
    for address, members in lens.subscribers(id):
        number = lens.group_number(id, address)
        if number is None or address in RESERVED:
            continue
        destination = {**NETWORK.is_(network.vni), **prefix_match(address, "dst")}
        at_once, parts = in_parts(copies_to(lens, network, members), destination, CopiesTable.MULTICAST_GROUP)
        yield from parts
        yield Group(number, GroupType.ALL, b"".join(bucket(copy.actions) for copy in at_once))
        matched = match(**destination, eth_dst=multicast_mac(address))
        yield L2Table.MULTICAST_GROUP.flow(matched, apply(group(number)))


def in_parts(
    copies: Iterable[PacketCopy], destination: Mapping[str, Value], priority: Priority, fork: Group = FORK
) -> tuple[list[PacketCopy], list[Flow]]:
    """Return the copies that L2 makes, in their order, and the flows of COPIES where they are too many."""
    ordered = sorted(copies, key=lambda copy: copy.is_last)
    if len(ordered) <= COPIES_AT_ONCE:
        return ordered, []
    parts = [ordered[start : start + COPIES_AT_ONCE] for start in range(0, len(ordered), COPIES_AT_ONCE)]
    forks = [PacketCopy(forked(number, fork), changes_packet=False) for number in range(len(parts))]
    return forks, [
        priority.flow(match(**destination, **LINK.is_(number)), apply(*map(apart, part)))
        for number, part in enumerate(parts)
    ]


def copies_to(
    lens: Lens,
    network: Network,
    members: Iterable[str],
    *,
    delivered: Callable[[Lens, ResolvedEndpoint, int, PortFilter], PacketCopy] | None = None,
) -> Iterator[PacketCopy]:
    """One for each subscriber of this host, then one for each other host that has some; on a physical network
    one for the wire. `delivered` replaces `_delivered`."""
    here: dict[int, PacketCopy] = {}
    there: set[str] = set()
    for member in members:
        endpoint = lens.endpoint(member)
        if endpoint is None:
            continue
        if endpoint.ofport is not None:
            if (filter := filter_of(lens, endpoint)) is not None:
                here[endpoint.ofport] = (delivered or _delivered)(lens, endpoint, endpoint.ofport, filter)
        elif endpoint.host is not None and (host := lens.host(endpoint.host)) is not None:
            there.add(host.vtep)
    yield from (copy for _, copy in sorted(here.items()))
    if network.physical is not None:
        if (uplink := lens.uplink(network)) is not None:
            yield PacketCopy(output(uplink), changes_packet=False)
        return
    yield from (PacketCopy(tunnel_to(vtep) + resubmit(Table.TRANSPORT)) for vtep in sorted(there))


def _delivered(lens: Lens, endpoint: ResolvedEndpoint, port: int, filter: PortFilter) -> PacketCopy:
    """A copy for a port of this host, as fast as it may receive."""
    if filter.policy and filter.is_stateful:
        return PacketCopy(ingress_policy_actions(port, filter), changes_packet=False, is_last=True)
    following = Table.UNTRACKED if filter.policy else Table.DELIVER
    actions = filter.marks + OUT_PORT.set(port)
    is_copied = any(tap.has_copies(lens, endpoint.id) for tap in FEATURE_PORT_TAPS)
    if rate_limit(lens, endpoint, TrafficDirection.INGRESS) or is_copied:
        return PacketCopy(
            actions + ct(zone=ZONE_OF_RECEIVER, table=following), changes_packet=False, is_last=True
        )
    return PacketCopy(actions + resubmit(following))


def apart(copy: PacketCopy) -> bytes:
    """The actions of a copy among others in one flow; buckets of a group are apart by themselves."""
    return clone(copy.actions) if copy.changes_packet else copy.actions


class _FarNetwork(NamedTuple):
    """A network that packets are routed to, and the router's interface there."""

    network: Network
    interface: RouterInterface


def route_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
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


def _links(lens: Lens, interfaces: Sequence[RouterInterface]) -> list[_FarNetwork]:
    """Return the other networks that the routers of one subnet are on, each once."""
    links: dict[str, _FarNetwork] = {}
    for near in interfaces:
        for far in lens.answers_for(near.router):
            is_link = (far.router, far.version) == (near.router, near.version) and far.network != near.network
            if is_link and (network := lens.network(far.network)) is not None and network.physical is None:
                links.setdefault(network.id, _FarNetwork(network, far))
    return [links[id] for id in sorted(links)]


def _size_check(lens: Lens, network: Network, links: Sequence[_FarNetwork]) -> bytes:
    """Return the action of rule 3; none where no network is smaller than the sender's."""
    own_bytes = lens.mtu_bytes(network) or 0
    smallest_bytes = min(lens.mtu_bytes(each.network) or own_bytes for each in links)
    if smallest_bytes >= own_bytes:
        return b""
    return check_mtu(smallest_bytes)


def _to_router(sent: dict[str, Value], version: int, marked: bytes) -> Iterator[Flow]:
    """A packet without hops left stays in its network, and causes no error (RFC 1812, 5.3.1)."""
    to_groups = {**sent, **prefix_match(_GROUPS[version], "dst"), **MULTICAST}
    yield GatewayTable.MULTICAST.flow(match(**to_groups), instructions(apply(marked), goto(Table.L2)))
    for ttl in (0, 1):
        yield GatewayTable.MULTICAST_TTL.flow(match(**to_groups, nw_ttl=ttl), goto(Table.L2))


def _copied(
    lens: Lens, network: Network, links: Sequence[_FarNetwork], routed: dict[str, Value]
) -> Iterator[Flow | Group]:
    """A flow for each group that has subscribers in another network."""
    far: dict[str, list[PacketCopy]] = {}
    for link in links:
        hop = NETWORK.set(link.network.vni) + set_field("eth_src", mac_number(link.interface.mac)) + dec_ttl()
        for address, members in lens.subscribers(link.network.id):
            if is_routable_group(address) and (":" in address) == (link.interface.version == 6):
                copies = copies_to(lens, link.network, members)
                far.setdefault(address, []).extend(
                    PacketCopy(hop + each.actions, is_last=each.is_last) for each in copies
                )
    near, fork = dict(lens.subscribers(network.id)), fork_of(network.vni)
    for address, routed_copies in far.items():
        destination = {**routed, **prefix_match(address, "dst")}
        everyone = (*copies_to(lens, network, near.get(address, ())), *routed_copies)
        at_once, parts = in_parts(everyone, destination, CopiesTable.ROUTED_MULTICAST, fork)
        if parts:
            yield fork
            yield from parts
        matched = match(**destination, eth_dst=multicast_mac(address))
        yield L2Table.ROUTED_MULTICAST.flow(matched, apply(*map(apart, at_once)) if at_once else b"")


def fork_of(vni: int) -> Group:
    """Return a network's group for flows that fork several copies.

    A fork ends all actions that follow it, even from inside a `clone`; only a bucket confines it.
    """
    return Group(_FORKS_OF_NETWORKS | vni, GroupType.ALL, bucket(group(FORK.id)))


def forked(part: int, by: Group = FORK) -> bytes:
    """Return the actions that send a copy to the flows of COPIES for this part."""
    return LINK.set(part) + group(by.id)
