"""Multicast goes to subscribers only: each multicast group with subscribers has a group of the switch.

The sender's host sends one copy to every subscriber of its own and one to every other host that has some;
those hand it to their own only, because what came from a tunnel never leaves for one. A copy for a filtered
port has to pass its policy like anything else. Without subscribers there is no flow: a drop.

    L2        up to 100 copies; more than that: a copy for each hundred --> COPIES (see `flows/fork.py`)
    COPIES    the copies of one hundred

A meter that drops a copy ends all that is done afterwards. So a copy for a port with a rate limit goes
through a connection tracker, which has it looked up by itself. So does one that a port tap copies again,
because these actions would not fit beside a hundred others.

A tracker adds expired fragments of others to the packet that passes it (see `tracking.py`). They would join
all copies that follow, and leave by their tunnels. So copies that pass a tracker come last.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from plait import features
from plait.apps.filtering import Filter, filter_of, way_into
from plait.apps.qos import is_limited
from plait.apps.tracking import ZONE_OF_RECEIVER
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import multicast_mac, prefix_match
from plait.flows.flow import Flow, Group, flow
from plait.flows.fork import FORK, forked
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, NETWORK, OUT_PORT
from plait.model.entities import Network
from plait.model.qos import Way
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import apply, clone, ct, group, output, resubmit
from plait.wire.openflow.mods import GroupType, bucket
from plait.wire.openflow.oxm import Value, match

COPIES_AT_ONCE = 100
"""Each takes up to 300 bytes of the 64 KiB that Open vSwitch has for the actions of one packet."""


class Copy(NamedTuple):
    """The actions for one copy. `changes_packet`: later actions would see a changed packet.

    `is_last`: only others of this kind may follow.
    """

    actions: bytes
    changes_packet: bool = True
    is_last: bool = False


def network(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows to the multicast groups of one network that have subscribers."""
    network = lens.network(id)
    if network is None:
        return
    for address, members in lens.subscribers(id):
        number = lens.group_number(id, address)
        if number is None:
            continue
        destination = {**NETWORK.is_(network.vni), **prefix_match(address, "dst")}
        at_once, parts = in_parts(copies_to(lens, network, members), destination, 100)
        yield from parts
        yield Group(number, GroupType.ALL, b"".join(bucket(copy.actions) for copy in at_once))
        matched = match(**destination, eth_dst=multicast_mac(address))
        yield flow(Table.L2, 100, matched, apply(group(number)))


def in_parts(
    copies: Iterable[Copy], destination: Mapping[str, Value], priority: int, fork: Group = FORK
) -> tuple[list[Copy], list[Flow]]:
    """Return the copies that L2 makes, in their order, and the flows of COPIES where they are too many."""
    ordered = sorted(copies, key=lambda copy: copy.is_last)
    if len(ordered) <= COPIES_AT_ONCE:
        return ordered, []
    parts = [ordered[start : start + COPIES_AT_ONCE] for start in range(0, len(ordered), COPIES_AT_ONCE)]
    forks = [Copy(forked(number, fork), changes_packet=False) for number in range(len(parts))]
    return forks, [
        flow(Table.COPIES, priority, match(**destination, **LINK.is_(number)), apply(*map(apart, part)))
        for number, part in enumerate(parts)
    ]


def copies_to(lens: Lens, network: Network, members: Iterable[str]) -> Iterator[Copy]:
    """One for each subscriber of this host, then one for each other host that has some; on a physical network
    one for the wire."""
    here: dict[int, Copy] = {}
    there: set[str] = set()
    for member in members:
        endpoint = lens.endpoint(member)
        if endpoint is None:
            continue
        if endpoint.ofport is not None:
            if (filter := filter_of(lens, endpoint)) is not None:
                here[endpoint.ofport] = _delivered(lens, endpoint, endpoint.ofport, filter)
        elif endpoint.host is not None and (host := lens.host(endpoint.host)) is not None:
            there.add(host.vtep)
    yield from (copy for _, copy in sorted(here.items()))
    if network.physical is not None:
        if (uplink := lens.uplink(network)) is not None:
            yield Copy(output(uplink), changes_packet=False)
        return
    yield from (Copy(tunnel_to(vtep) + resubmit(Table.TRANSPORT)) for vtep in sorted(there))


def _delivered(lens: Lens, endpoint: ResolvedEndpoint, port: int, filter: Filter) -> Copy:
    """A copy for a port of this host, as fast as it may receive."""
    if filter.policy and filter.is_stateful:
        return Copy(way_into(port, filter), changes_packet=False, is_last=True)
    following = Table.UNTRACKED if filter.policy else Table.DELIVER
    actions = filter.marks + OUT_PORT.set(port)
    is_copied = any(tap.has_copies(lens, endpoint.id) for tap in features.PORT_TAPS)
    if is_limited(lens, endpoint, Way.INGRESS) or is_copied:
        return Copy(actions + ct(zone=ZONE_OF_RECEIVER, table=following), changes_packet=False, is_last=True)
    return Copy(actions + resubmit(following))


def apart(copy: Copy) -> bytes:
    """The actions of a copy among others in one flow; buckets of a group are apart by themselves."""
    return clone(copy.actions) if copy.changes_packet else copy.actions
