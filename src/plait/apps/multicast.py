"""Multicast goes to subscribers only: each multicast group with subscribers has an OpenFlow group.

The sender's host sends one copy to each local subscriber, and one to each other host with subscribers. Those
hosts deliver only to their local subscribers, because a packet from a tunnel never enters a tunnel again. A
copy for a filtered port must pass its ingress rules like any packet. A multicast group without
subscribers has no flow, so its packets are dropped.

    L2        makes up to 100 copies; if there are more, one for each batch of 100 --> COPIES
    COPIES    makes the copies of one batch

A meter that drops a copy also cancels all later actions. So a copy for a port with a rate limit passes
conntrack, whose recirculation gives it an action list of its own. So does a copy for a port whose traffic is
copied again, as by a mirror, because these actions would not fit beside a hundred others.

The userspace datapath's conntrack releases the fragments of incomplete datagrams, once they expire, along
with the next packet that passes it (see `tracking.py`). All later actions would apply to these fragments,
too, and send them into tunnels. So copies that pass conntrack come last.

A router with multicast enabled routes it between its networks: once, on the sender's host.

    GATEWAY   from a subnet of the router to a group, with a TTL above 1 --> L2, marked for routing
    L2        the copies above, and those for subscribers in the router's other networks

A routed copy belongs to its subscriber's network, so other hosts and security groups treat it as if it had
been sent there.

Rule 1: only packets from an address of the router's subnet are routed (reverse path forwarding), so an
endpoint that forwards multicast between the same networks makes no loop.
Rule 2: multicast is not routed from or to physical networks, because every host would route the same packet
from its uplink.
Rule 3: a packet is routed only if it fits the MTU of all these networks. The switch can't fragment it.

Batches exist because Open vSwitch translates all actions on a packet into one list of datapath actions. The
list ends at 64 KiB, and later actions are skipped. So the packet is recirculated ("forked") for each batch:
it is looked up like a new packet, from COPIES on, and has a list of its own.

Without conntrack, only one action makes the datapath recirculate a packet: a select group that chooses its
bucket by the datapath's hash. `FORK` is such a group with a single bucket. It works once for a packet,
because the hash is known from then on. `ofproto/trace` does not follow the copy.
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
from plait.model.entities import Network
from plait.model.networks.addresses import is_routable_group
from plait.model.networks.flooding import RESERVED
from plait.model.networks.qos import TrafficDirection
from plait.model.routing.routers import RouterInterface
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

COPIES_PER_BATCH = 100
"""The most copies of a multicast or flooded packet that one list of datapath actions makes.
A copy takes up to 300 bytes of the 64 KiB to which Open vSwitch limits such a list."""
_MULTICAST_PREFIXES = {4: "224.0.0.0/4", 6: "ff00::/8"}
FORK = Group(0x7FFFFFFF, GroupType.SELECT, bucket(resubmit(Table.COPIES), weight=1))
"""The OpenFlow select group whose only purpose is to make the datapath recirculate a packet.
The packet continues in the table COPIES with a new list of datapath actions, so that multicast to many ports
stays below Open vSwitch's limit of 64 KiB for one list. Every switch has this group."""


_NETWORK_FORK_BASE = 0x8F000000


class PacketCopy(NamedTuple):
    """The actions that send one copy of a multicast or flooded packet to a port, a tunnel or an uplink.

    `changes_packet`: the actions modify the packet, so they need a `clone` to keep later copies intact.

    `is_last`: the copy must follow all ordinary copies, because it passes a meter or conntrack. A meter's
    drop cancels all later actions. Conntrack may release other packets' expired fragments, which later
    actions would send to the wrong receivers.
    """

    actions: bytes
    changes_packet: bool = True
    is_last: bool = False


def network_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows and OpenFlow groups that copy multicast to its subscribers in the network `id`.

    Each multicast group with subscribers gets a flow in L2, which matches the group's IP address and MAC, and
    an OpenFlow group, which makes the copies. The reserved groups of `flooding.py` get neither.
    """
    network = lens.network(id)
    if network is None:
        return
    for address, members in lens.subscribers(id):
        group_id = lens.group_number(id, address)
        if group_id is None or address in RESERVED:
            continue
        destination = {**NETWORK.is_(network.vni), **prefix_match(address, "dst")}
        l2_copies, batch_flows = batch_copies(
            copies_to(lens, network, members), destination, CopiesTable.MULTICAST_GROUP
        )
        yield from batch_flows
        yield Group(group_id, GroupType.ALL, b"".join(bucket(copy.actions) for copy in l2_copies))
        group_match = match(**destination, eth_dst=multicast_mac(address))
        yield L2Table.MULTICAST_GROUP.flow(group_match, apply(group(group_id)))


def batch_copies(
    copies: Iterable[PacketCopy], destination: Mapping[str, Value], priority: Priority, fork: Group = FORK
) -> tuple[list[PacketCopy], list[Flow]]:
    """Split the `copies` of a multicast or flooded packet into batches that fit the switch's action limit.

    Return the copies for the flow in the table L2, in order, and one flow in COPIES for each batch. Up to
    `COPIES_PER_BATCH` copies need no batches. With more, L2 recirculates the packet once for each batch, by
    the group `fork`. The batches' flows have `priority`. They match the batch's number and the fields
    `destination`, which select the packets, for example by network and group address.
    """
    ordered = sorted(copies, key=lambda copy: copy.is_last)
    if len(ordered) <= COPIES_PER_BATCH:
        return ordered, []
    batches = [
        ordered[start : start + COPIES_PER_BATCH] for start in range(0, len(ordered), COPIES_PER_BATCH)
    ]
    forks = [PacketCopy(fork_actions(number, fork), changes_packet=False) for number in range(len(batches))]
    return forks, [
        priority.flow(match(**destination, **LINK.is_(number)), apply(*map(isolated_actions, batch)))
        for number, batch in enumerate(batches)
    ]


def copies_to(
    lens: Lens,
    network: Network,
    members: Iterable[str],
    *,
    local_copy: Callable[[Lens, ResolvedEndpoint, int, PortFilter], PacketCopy] | None = None,
) -> Iterator[PacketCopy]:
    """Yield the copies that take a multicast or flooded packet to the endpoints with the ids `members`.

    Each local member gets a copy, and then each other host with members gets one by tunnel. On a physical
    network, one copy for the uplink replaces those for other hosts, even if all members are local.
    `local_copy` builds the copy for a local member; None means `_local_copy`, which applies the port's
    security groups.
    """
    local_copies: dict[int, PacketCopy] = {}
    remote_vteps: set[str] = set()
    for member in members:
        endpoint = lens.endpoint(member)
        if endpoint is None:
            continue
        if endpoint.ofport is not None:
            if (filter := filter_of(lens, endpoint)) is not None:
                local_copies[endpoint.ofport] = (local_copy or _local_copy)(
                    lens, endpoint, endpoint.ofport, filter
                )
        elif endpoint.host is not None and (host := lens.host(endpoint.host)) is not None:
            remote_vteps.add(host.vtep)
    yield from (copy for _, copy in sorted(local_copies.items()))
    if network.physical is not None:
        if (uplink := lens.uplink(network)) is not None:
            yield PacketCopy(output(uplink), changes_packet=False)
        return
    yield from (PacketCopy(tunnel_to(vtep) + resubmit(Table.TRANSPORT)) for vtep in sorted(remote_vteps))


def _local_copy(lens: Lens, endpoint: ResolvedEndpoint, ofport: int, filter: PortFilter) -> PacketCopy:
    """Return the actions that deliver a copy of a multicast or flooded IP packet to the local port `ofport`.

    The copy must pass the port's ingress rate limit and, if `filter` has a policy, that policy's ingress
    rules.
    """
    if filter.policy and filter.is_stateful:
        return PacketCopy(ingress_policy_actions(ofport, filter), changes_packet=False, is_last=True)
    next_table = Table.UNTRACKED if filter.policy else Table.DELIVER
    actions = filter.marks + OUT_PORT.set(ofport)
    is_tapped = any(tap.has_copies(lens, endpoint.id) for tap in FEATURE_PORT_TAPS)
    if rate_limit(lens, endpoint, TrafficDirection.INGRESS) or is_tapped:
        return PacketCopy(
            actions + ct(zone=ZONE_OF_RECEIVER, table=next_table), changes_packet=False, is_last=True
        )
    return PacketCopy(actions + resubmit(next_table))


def isolated_actions(copy: PacketCopy) -> bytes:
    """Return the actions that send one copy of a multicast packet, so that they don't affect later copies.

    Actions that modify the packet are wrapped in a `clone`. The buckets of an OpenFlow group don't need this,
    because each bucket works on its own packet.
    """
    return clone(copy.actions) if copy.changes_packet else copy.actions


class _TargetNetwork(NamedTuple):
    """A network that multicast is routed into, and the router's interface on that network."""

    network: Network
    interface: RouterInterface


def route_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows and groups that route multicast from the network `id` into other networks.

    Each subnet on a router with multicast enabled gets its own flows. They match multicast from the subnet's
    addresses, and copy it to the subscribers in the router's other overlay networks. There are none for a
    physical network, or if this host has no port in the network.
    """
    interfaces = lens.multicast_interfaces(id)
    network = lens.network(id)
    if not interfaces or network is None or not lens.takes_part(id):
        return
    for subnet in sorted({interface.subnet for interface in interfaces}):
        on_subnet = [interface for interface in interfaces if interface.subnet == subnet]
        router, targets = lens.router(on_subnet[0].router), _target_networks(lens, on_subnet)
        if router is not None and targets:
            from_subnet: dict[str, Value] = {
                **NETWORK.is_(network.vni),
                **prefix_match(on_subnet[0].prefix, "src"),
            }
            mark_actions = ROUTER.set(router.vni) + _mtu_check(lens, network, targets)
            yield from _gateway_flows(from_subnet, on_subnet[0].version, mark_actions)
            yield from _routed_copy_flows(
                lens, network, targets, {**from_subnet, **ROUTER.is_(router.vni), **OVERSIZE.is_(0)}
            )


def _target_networks(lens: Lens, interfaces: Sequence[RouterInterface]) -> list[_TargetNetwork]:
    """Return the overlay networks into which a subnet's multicast is routed, sorted by id.

    `interfaces` are the subnet's interfaces of routers with multicast enabled. The targets are the other
    networks on which these routers have an interface of the same IP version.
    """
    targets: dict[str, _TargetNetwork] = {}
    for near in interfaces:
        for far in lens.answers_for(near.router):
            is_target = (far.router, far.version) == (
                near.router,
                near.version,
            ) and far.network != near.network
            if is_target and (network := lens.network(far.network)) is not None and network.physical is None:
                targets.setdefault(network.id, _TargetNetwork(network, far))
    return [targets[id] for id in sorted(targets)]


def _mtu_check(lens: Lens, network: Network, targets: Sequence[_TargetNetwork]) -> bytes:
    """Return the action that flags multicast that is too large to be routed into the networks `targets`.

    It sets the register bit OVERSIZE if a packet exceeds their smallest MTU. Such a packet stays in the
    sender's `network`, because the switch can't fragment it (rule 3). There is no action if no target has a
    smaller MTU than that network.
    """
    sender_mtu_bytes = lens.mtu_bytes(network) or 0
    smallest_mtu_bytes = min(lens.mtu_bytes(target.network) or sender_mtu_bytes for target in targets)
    if smallest_mtu_bytes >= sender_mtu_bytes:
        return b""
    return check_mtu(smallest_mtu_bytes)


def _gateway_flows(from_subnet: dict[str, Value], version: int, mark_actions: bytes) -> Iterator[Flow]:
    """Yield the flows in GATEWAY that mark a subnet's multicast for routing, and pass it to L2.

    `from_subnet` has the match fields for the network and the source prefix, whose IP version is `version`.
    `mark_actions` store the router in a register and check the MTU. A packet with a TTL of 0 or 1 goes to L2
    unmarked, so it stays in its network, and causes no ICMP error (RFC 1812, 5.3.1).
    """
    to_groups = {**from_subnet, **prefix_match(_MULTICAST_PREFIXES[version], "dst"), **MULTICAST}
    yield GatewayTable.MULTICAST.flow(match(**to_groups), instructions(apply(mark_actions), goto(Table.L2)))
    for ttl in (0, 1):
        yield GatewayTable.MULTICAST_TTL.flow(match(**to_groups, nw_ttl=ttl), goto(Table.L2))


def _routed_copy_flows(
    lens: Lens, network: Network, targets: Sequence[_TargetNetwork], routed_fields: dict[str, Value]
) -> Iterator[Flow | Group]:
    """Yield the flows and groups that copy multicast from `network` to its subscribers in `targets`.

    Each routable multicast group with subscribers in a target gets one flow in L2. It matches the group's
    address and `routed_fields`, which select the packets that may be routed. A copy for a target gets that
    network's VNI, the MAC of the router's interface there as its source, and a decremented TTL. The same flow
    makes the unrouted copies for subscribers in `network`.
    """
    copies_by_group: dict[str, list[PacketCopy]] = {}
    for target in targets:
        routing = (
            NETWORK.set(target.network.vni)
            + set_field("eth_src", mac_number(target.interface.mac))
            + dec_ttl()
        )
        for address, members in lens.subscribers(target.network.id):
            if is_routable_group(address) and (":" in address) == (target.interface.version == 6):
                copies = copies_to(lens, target.network, members)
                copies_by_group.setdefault(address, []).extend(
                    PacketCopy(routing + copy.actions, is_last=copy.is_last) for copy in copies
                )
    own_subscribers, fork = dict(lens.subscribers(network.id)), network_fork_group(network.vni)
    for address, routed_copies in copies_by_group.items():
        destination = {**routed_fields, **prefix_match(address, "dst")}
        all_copies = (*copies_to(lens, network, own_subscribers.get(address, ())), *routed_copies)
        l2_copies, batch_flows = batch_copies(all_copies, destination, CopiesTable.ROUTED_MULTICAST, fork)
        if batch_flows:
            yield fork
            yield from batch_flows
        group_match = match(**destination, eth_dst=multicast_mac(address))
        yield L2Table.ROUTED_MULTICAST.flow(
            group_match, apply(*map(isolated_actions, l2_copies)) if l2_copies else b""
        )


def network_fork_group(vni: int) -> Group:
    """Return a network's OpenFlow group by which one flow can recirculate a packet several times.

    A flow does so once for each batch of multicast or flooded copies. The select group `FORK` recirculates,
    but cancels all later actions, even from inside a `clone`. This group calls `FORK` from a bucket, so that
    the flow's later actions still run.
    """
    return Group(_NETWORK_FORK_BASE | vni, GroupType.ALL, bucket(group(FORK.id)))


def fork_actions(batch: int, fork: Group = FORK) -> bytes:
    """Return the actions that recirculate a multicast or flooded packet, to make one batch of its copies.

    They store the number `batch` in a register, and the group `fork` recirculates to the table COPIES.
    """
    return LINK.set(batch) + group(fork.id)
