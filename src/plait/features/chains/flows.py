"""The flows of service chains, which steer packets through a sequence of functions, such as firewalls.

A packet is diverted in the table L2 of its sender's host. A function has one or more members: instances
with an ingress and an egress port, among which connections are balanced.

    L2              sender and receiver are in the chain's security groups, and the L4 port matches --> CHAIN
                    or a classifier of the sender's port matches --> CHAIN
    CHAIN           select a member of the next function by a hash of both addresses --> RESTORE, or TRANSPORT
    PORT_SECURITY   a packet returns from a member --> CHAIN; from the last function's member --> CHAIN_END
    CHAIN_END       look up the receiver by its IP address --> L2

Rule 1: no host stores state for a connection. The hash is symmetric, and all hosts know the same members, so
requests and replies pass the same member.
Rule 2: a packet is classified by its destination MAC, after routing, so no other IP address of the receiver
avoids the chain.
Rule 3: later fragments have no L4 ports, so all fragments between sender and receiver take the chain.

Between hosts the packet is an ordinary frame of the member's network. A fixed source MAC marks it, and the
member's port accepts no other frames, so a sender can't address a later function. No port may send from that
MAC. Ports in chains stay off the fast path, which would learn a path that bypasses an application's bridge.

While a function is in a chain, the two ports of each of its local members have these flows:

    L2              a frame of the chain from another host --> the port; any other unicast is dropped
    PORT_SECURITY   from the port's own address --> continues, as from every endpoint
                    a health probe --> the agent
                    from any other address --> continues in the chain

The port by which a packet leaves a member identifies chain, step and direction, so functions need not support
a service header.

Chained packets are marked by their MACs between hosts, and by the register STEP within a host:

STEP bits 8 - 31   the chain's number on this host
     bits 1 - 7    the function that the packet goes to next; 0 in CHAIN_END
     bit 0         the packet is a reply, and passes the functions in reverse order

Values of STEP without a chain's number are reasons to drop the packet (`ChainRefusal`).
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from itertools import product
from typing import Final

from plait.apps.tracking import receiver_actions
from plait.features.chains.model import (
    MAX_POSITION,
    Chain,
    Classifier,
    Function,
    FunctionMode,
    Member,
    MemberHealth,
    OnFailure,
)
from plait.features.chains.priorities import InChain, InChainEnd, InL2, InPortSecurity
from plait.features.chains.view import (
    chains_of,
    classifying,
    function_of,
    has_members_here,
    meter_of_probes,
    networks_of_functions,
    number_of,
)
from plait.features.on_demand.flows import lookup_flow, on_demand_network
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, Meter
from plait.flows.matches import (
    ADVERTISEMENT,
    ARP,
    ETH_TYPES,
    FRAGMENT,
    IP_TYPES,
    SOLICITATION,
    UNICAST,
    Fields,
)
from plait.flows.pipeline import ChainRefusal, Table
from plait.flows.priority import Priority
from plait.flows.punt import Punt, packets_per_s, punt
from plait.flows.registers import FIRST_CHOICE, NETWORK, POLICY, SECOND_CHOICE, STEP
from plait.model.security.policy import Protocol
from plait.model.security.slots import port_prefixes
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETHERNET_HEADER_BYTES, PROTO_ICMPV6
from plait.wire.openflow.actions import apply, conjunction, goto, instructions, multipath, resubmit, set_field
from plait.wire.openflow.oxm import Value, match

_TO_CHAIN = goto(Table.CHAIN)
_ND_MESSAGES = SOLICITATION, ADVERTISEMENT | {"nw_ttl": 255}
_PROBES_PER_S = 1000
"""The rate limit for a function's health probes that return to the agent: three times as many as all its
members return at the shortest probe interval."""


CHAINED_MAC: Final = mac_number("02:70:6c:63:00:00")
"""The source MAC that marks a chained frame between hosts. A function's port accepts no other frames."""
DIRECTION_MACS: Final = mac_number("02:70:6c:63:00:01"), mac_number("02:70:6c:63:00:02")
"""The source MACs of requests and of replies, as a function sees them. They differ, so that a function that
is a bridge learns each MAC at one port only."""

PROBE_ADDRESSES: Final = {4: ("198.18.0.1", "198.18.0.2"), 6: ("2001:2::1", "2001:2::2")}
"""By IP version, the source addresses of the health probes that pass a function in the request direction and
in the reply direction. These ranges are reserved for tests of devices (RFC 2544, RFC 5180)."""
PROBE_PORT: Final = 7


class ChainDirection(IntEnum):
    """The direction in which a packet passes a chain: requests in the functions' order, replies in
    reverse."""

    REQUEST = 0
    ANSWER = 1

    def way_through(self, member: Member) -> tuple[str, str]:
        """Return the ids of the ports by which a packet of this direction enters and leaves a member."""
        return (
            (member.ingress, member.egress)
            if self is ChainDirection.REQUEST
            else (member.egress, member.ingress)
        )


def switch_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flow that drops frames with the chains' source MAC from local ports and uplinks.

    Every host has it, also one that knows no chain, because a function's host trusts that MAC in a tunnel.
    """
    yield InPortSecurity.CHAINED_MAC.flow(match(eth_src=CHAINED_MAC), b"")


def chain_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows that divert local senders' packets into a chain, and that pass chained packets through
    the functions' local members."""
    chain, number = lens.get(Chain, id), number_of(lens, id)
    if chain is None or number is None:
        return
    for direction in _directions(chain):
        builder = _DirectionFlows(lens, chain, number, direction)
        yield from builder.group_flows() if chain.classifiers is None else builder.classifier_flows()
        yield from builder.member_flows()


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of service chains for packets to an endpoint.

    In L2, the endpoint's MACs are the receiver's clause of the conjunction that diverts packets into the
    chains of its security groups. In CHAIN_END, packets that have passed the last function are readdressed to
    the endpoint.
    """
    endpoint = lens.endpoint(id)
    chains = chains_of(lens, endpoint.groups) if endpoint is not None and endpoint.groups else ()
    classifier_chains = classifying(lens)
    network = (
        lens.network(endpoint.network) if endpoint is not None and (chains or classifier_chains) else None
    )
    if endpoint is None or network is None:
        return
    for chain in classifier_chains:
        yield from _classified_receiver_flows(lens, chain, endpoint, network.vni)
    for chain, direction in (
        (candidate, direction) for candidate in chains for direction in _directions(candidate)
    ):
        number = number_of(lens, chain.id)
        if number is None or set(endpoint.groups).isdisjoint(_end_groups(chain, direction)[1]):
            continue
        is_joined = _is_joined(lens, chain, endpoint)
        clause = apply(conjunction(_conjunction_id(number, direction, is_joined=is_joined), 1, 2))
        for mac in {endpoint.mac, *(mac for _, mac in endpoint.macs)}:
            to_mac = match(**NETWORK.is_(network.vni), eth_dst=mac_number(mac))
            yield _priority(chain, direction).flow(to_mac, clause)
        if is_joined and has_members_here(lens, chain.id):
            yield from _chain_end_flows(endpoint, network.vni, step_mark(number, direction))


def receiver_lookup_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that hold a packet after a chain's last function, while the agent looks up its unknown
    receiver on demand. Only hosts with a member of one of the chain's functions have these flows."""
    number = number_of(lens, id) if lens.get(Chain, id) is not None else None
    if number is None or not lens.asks_at_all() or not has_members_here(lens, id):
        return
    reachable = {
        network_id
        for function_network in networks_of_functions(lens, id)
        for network_id in lens.joined(function_network)
    }
    for network in filter(None, (on_demand_network(lens, network_id) for network_id in sorted(reachable))):
        for direction, subnet in product(ChainDirection, lens.subnets(network.id)):
            after_chain: Fields = {
                **STEP.is_(step_mark(number, direction)),
                **prefix_match(subnet.prefix, "dst"),
            }
            yield lookup_flow(Table.CHAIN_END, after_chain, network)


def _classified_receiver_flows(
    lens: Lens, chain: Chain, endpoint: ResolvedEndpoint, vni: int
) -> Iterator[Flow]:
    """Yield the flows that readdress packets to an endpoint after a chain's last function, if one of the
    chain's classifiers targets this endpoint or has no target."""
    number = number_of(lens, chain.id)
    if number is None or not has_members_here(lens, chain.id) or not _is_joined(lens, chain, endpoint):
        return
    for direction in _directions(chain):
        if any(
            classifier.target is None or classifier.target.port == endpoint.id
            for classifier in _classifiers(chain, direction)
        ):
            yield from _chain_end_flows(endpoint, vni, step_mark(number, direction))


def _is_joined(lens: Lens, chain: Chain, endpoint: ResolvedEndpoint) -> bool:
    """Return whether each network of a chain's functions is the endpoint's own, or is routed to it."""
    return networks_of_functions(lens, chain.id) <= set(lens.joined(endpoint.network))


def _chain_end_flows(endpoint: ResolvedEndpoint, vni: int, mark: int) -> Iterator[Flow]:
    """Yield the flows that give a packet to one of an endpoint's addresses that endpoint's network and MAC,
    and send it from CHAIN_END to L2. `mark` is the value of STEP after the chain's last function."""
    for address in endpoint.ips:
        readdress = apply(NETWORK.set(vni), set_field("eth_dst", mac_number(endpoint.mac_of(address))))
        to_address = match(**STEP.is_(mark), **prefix_match(address, "dst"))
        yield InChainEnd.RECEIVER.flow(to_address, instructions(readdress, goto(Table.L2)))


class _DirectionFlows:
    """The builder of a service chain's flows for one direction: requests or replies.

    `_functions` are in the order in which packets pass them. None stands for a function whose record this
    host does not have.
    """

    def __init__(self, lens: Lens, chain: Chain, number: int, direction: ChainDirection) -> None:
        self._lens = lens
        self._chain = chain
        self._number = number
        self._direction = direction
        in_order = chain.functions if direction is ChainDirection.REQUEST else chain.functions[::-1]
        self._functions = [function_of(lens, chain.id, id) for id in in_order]

    def group_flows(self) -> Iterator[Flow]:
        """Yield the flows that divert local endpoints' packets into a chain that selects by security groups.

        The sender's policy and the chain's L4 ports are one clause of a conjunction; `endpoint_flows` yields
        the receiver's clause. A packet is dropped if no router joins its receiver's network with the
        functions'.
        """
        sender_groups, _ = _end_groups(self._chain, self._direction)
        policies = {policy.number for group in sender_groups for policy in self._lens.policies_of(group)}
        if not policies:
            return
        priority = _priority(self._chain, self._direction)
        joined_id, unjoined_id = (
            _conjunction_id(self._number, self._direction, is_joined=is_joined) for is_joined in (True, False)
        )
        yield from _refusal_flows(priority, match(conj_id=unjoined_id), ChainRefusal.NOT_JOINED)
        clauses = conjunction(unjoined_id, 2, 2)
        # No packets are diverted into a chain whose functions are all bypassed.
        if (first_step := self._next_step(0)) is not None:
            select_member, selection_flows = self._member_selection(first_step)
            yield priority.flow(match(conj_id=joined_id), instructions(apply(select_member), _TO_CHAIN))
            yield from selection_flows
            clauses += conjunction(joined_id, 2, 2)
        for policy, traffic in product(policies, _traffic_matches(self._chain, self._direction)):
            yield priority.flow(match(**POLICY.is_(policy), **traffic), apply(clauses))

    def classifier_flows(self) -> Iterator[Flow]:
        """Yield the flows that divert a local port's packets into the chain if one of its classifiers
        matches.

        A packet is dropped if no router joins its sender's or its target's network with the functions'. A
        sender's classifiers may overlap, so they have equal actions, and it is CHAIN that drops the packets
        to such a target.
        """
        lens, priority, first_step = self._lens, _priority(self._chain, self._direction), self._next_step(0)
        if first_step is None:
            return
        at_first_step = STEP.is_(step_mark(self._number, self._direction, first_step))
        for classifier in _classifiers(self._chain, self._direction):
            sender = _local_endpoint(lens, classifier.source.port)
            receiver = None if classifier.target is None else lens.endpoint(classifier.target.port)
            if sender is None or (classifier.target is not None and receiver is None):
                continue
            is_joined = _is_joined(lens, self._chain, sender)
            if classifier.version == 6 and not sender.security:
                yield from _nd_bypass_flows(sender)
            select_member, selection_flows = self._member_selection(first_step)
            yield from selection_flows if is_joined else ()
            for destination in _destination_matches(lens, receiver):
                ends: Fields = {"in_port": sender.ofport or 0, **destination}
                if is_joined and receiver is not None and not _is_joined(lens, self._chain, receiver):
                    yield InChain.UNJOINED_TARGET.flow(match(**ends, **at_first_step), b"")
                for traffic in _classifier_matches(classifier):
                    matched = match(**ends, **traffic)
                    if is_joined:
                        yield priority.flow(matched, instructions(apply(select_member), _TO_CHAIN))
                    else:
                        yield from _refusal_flows(priority, matched, ChainRefusal.NOT_JOINED)

    def member_flows(self) -> Iterator[Flow | Meter]:
        """Yield the flows that deliver chained packets to the functions' local members, and send the packets
        that return on to the next function, or to CHAIN_END after the last function."""
        for step, function in enumerate(self._functions):
            if function is None or not (local_members := _local_members(self._lens, function)):
                continue
            if (next_step := self._next_step(step + 1)) is None:
                actions, table = STEP.set(step_mark(self._number, self._direction)), Table.CHAIN_END
            else:
                (actions, selection_flows), table = self._member_selection(next_step), Table.CHAIN
                yield from selection_flows
            for member in local_members:
                yield from _member_port_flows(self._lens, function, member, self._direction, (actions, table))

    def _next_step(self, first_step: int) -> int | None:
        """Return the index of the first function from `first_step` on that is not bypassed; None if all are.

        A function is bypassed if it has no healthy member and is configured to fail open.
        """
        for step, function in list(enumerate(self._functions))[first_step:]:
            if function is None or function.on_failure is OnFailure.DROP or self._healthy_members(function):
                return step
        return None

    def _healthy_members(self, function: Function) -> list[tuple[Member, bytes]]:
        """Return a function's healthy members, each with the instructions that send a packet to that member.

        Members on a host whose agent is down are left out, unless no other member would remain.
        """
        candidates = ((member, self._steer_to_member(function, member)) for member in function.members)
        healthy = [
            (member, steering)
            for member, steering in candidates
            if steering and _is_healthy(self._lens, function, member)
        ]
        return self._lens.attended(healthy, lambda candidate: candidate[0].ports[0])

    def _member_selection(self, step: int) -> tuple[bytes, list[Flow]]:
        """Return the actions that hash a packet to a member of the function at `step`, and the flows of CHAIN
        that send the packet to the selected member.

        The first hash selects among all members' slots. If that slot has no healthy member, a second hash
        selects among the healthy members.
        """
        mark, function = step_mark(self._number, self._direction, step), self._functions[step]
        healthy = [] if function is None else self._healthy_members(function)
        if function is None or not healthy:
            return STEP.set(mark), []
        actions, flows = STEP.set(mark), []
        slots = 1 + max(member.slot for member in function.members)
        choices = [(InChain.FIRST_CHOICE, FIRST_CHOICE, slots, [member.slot for member, _ in healthy])]
        if len(healthy) < slots:
            choices.append((InChain.SECOND_CHOICE, SECOND_CHOICE, len(healthy), list(range(len(healthy)))))
        for basis, (priority, register, n_links, healthy_links) in enumerate(choices):
            actions += multipath(
                n_links, register.field, register.offset, register.bits, of="addresses", basis=basis
            )
            for link, (_, steering) in zip(healthy_links, healthy, strict=True):
                flows.append(priority.flow(match(**STEP.is_(mark), **register.is_(link)), steering))
        return actions, flows

    def _steer_to_member(self, function: Function, member: Member) -> bytes:
        """Return the instructions that send a packet to a function's member, locally or through a tunnel.

        They are empty if the member's port, its network or its host is unknown.
        """
        entry_port = self._lens.endpoint(self._direction.way_through(member)[0])
        network = None if entry_port is None else self._lens.network(entry_port.network)
        if entry_port is None or network is None:
            return b""
        if entry_port.ofport is not None:
            return _deliver_to_member(function, entry_port, network.vni, self._direction)
        host = self._lens.host(entry_port.host or "")
        if host is None:
            return b""
        macs = set_field("eth_src", CHAINED_MAC) + set_field("eth_dst", mac_number(entry_port.mac))
        return instructions(
            apply(NETWORK.set(network.vni), macs, tunnel_to(host.vtep)), goto(Table.TRANSPORT)
        )


def _directions(chain: Chain) -> Iterable[ChainDirection]:
    return (ChainDirection.REQUEST,) if chain.is_one_way else ChainDirection


def _classifiers(chain: Chain, direction: ChainDirection) -> Iterable[Classifier]:
    """Return a chain's classifiers for requests, or their mirror images for replies."""
    of_requests = chain.classifiers or ()
    return (
        of_requests
        if direction is ChainDirection.REQUEST
        else filter(None, (classifier.of_answers() for classifier in of_requests))
    )


def _destination_matches(lens: Lens, receiver: ResolvedEndpoint | None) -> Iterator[Fields]:
    """Yield the matches of frames to each MAC of `receiver`, or of all unicast frames if it is None."""
    if receiver is None:
        yield UNICAST
    elif (network := lens.network(receiver.network)) is not None:
        for mac in {receiver.mac, *(mac for _, mac in receiver.macs)}:
            yield {**NETWORK.is_(network.vni), "eth_dst": mac_number(mac)}


def _nd_bypass_flows(sender: ResolvedEndpoint) -> Iterator[Flow]:
    """Yield the flows that keep a port's unicast neighbour discovery (ND) out of service chains.

    ND would not survive a function that routes. The flows clear the packet's input port and resubmit it to
    L2, where it then matches no classifier.
    """
    unchained = apply(set_field("in_port", 0), resubmit(Table.L2))
    for nd_message in _ND_MESSAGES:
        yield InL2.DISCOVERY.flow(match(in_port=sender.ofport or 0, **UNICAST, **nd_message), unchained)


def _classifier_matches(classifier: Classifier) -> Iterator[Fields]:
    """Yield the matches for a classifier's IP version, prefixes, protocol and L4 port ranges, and for the
    fragments that may belong to such packets."""
    protocol = classifier.protocol
    fields: dict[str, Value] = {"eth_type": ETH_TYPES[classifier.version]}
    if classifier.source_prefix is not None:
        fields |= prefix_match(classifier.source_prefix, "src")
    if classifier.target_prefix is not None:
        fields |= prefix_match(classifier.target_prefix, "dst")
    if protocol is Protocol.ANY:
        yield fields
        return
    is_icmpv6 = protocol is Protocol.ICMP and classifier.version == 6
    with_protocol = {**fields, "ip_proto": PROTO_ICMPV6 if is_icmpv6 else protocol.number}
    ranges = [
        [None] if ports is None else port_prefixes(*ports)
        for ports in (classifier.source_ports, classifier.target_ports)
    ]
    for port_pair in product(*ranges):
        yield with_protocol | {
            f"{protocol}_{end}": ports
            for end, ports in zip(("src", "dst"), port_pair, strict=True)
            if ports is not None
        }
    # Later fragments have no L4 ports, so all fragments match (Rule 3). In IPv6 they have no protocol either.
    if classifier.version == 6:
        yield {**fields, **FRAGMENT}
    elif classifier.source_ports or classifier.target_ports:
        yield {**with_protocol, **FRAGMENT}


def _end_groups(chain: Chain, direction: ChainDirection) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the security groups of a chain's senders and those of its receivers, in one direction."""
    return (
        (chain.sources, chain.targets)
        if direction is ChainDirection.REQUEST
        else (chain.targets, chain.sources)
    )


def _priority(chain: Chain, direction: ChainDirection) -> Priority:
    """Return the priority in L2 of the flows that divert packets into a chain.

    The chain with the lower position wins. A packet that matches both directions of a chain counts as a
    request.
    """
    return InL2.CLASSIFIER.at(2 * (MAX_POSITION - chain.position) + (direction is ChainDirection.REQUEST))


def _conjunction_id(number: int, direction: ChainDirection, *, is_joined: bool) -> int:
    """Return the id of the conjunction that matches the senders and receivers of a chain in one direction.

    `is_joined`: the id is for receivers whose network is routed to the functions' networks.
    """
    return number << 2 | direction << 1 | is_joined


def _traffic_matches(chain: Chain, direction: ChainDirection) -> Iterator[Fields]:
    """Yield the matches for a chain's L4 ports and for all fragments, or for all IP if the chain has no
    ports."""
    end = "dst" if direction is ChainDirection.REQUEST else "src"
    for eth_type in IP_TYPES:
        yield {"eth_type": eth_type, **(FRAGMENT if chain.ports else {})}
        for port_range in chain.ports:
            for prefix in port_prefixes(port_range.first, port_range.last):
                ports = {} if prefix is None else {f"{port_range.protocol}_{end}": prefix}
                yield {"eth_type": eth_type, "ip_proto": port_range.protocol.number, **ports}


def step_mark(chain: int, direction: ChainDirection, step: int = 0) -> int:
    """Return the value of the register STEP for a chain's number, a direction and a function's index."""
    return chain << 8 | step << 1 | direction


def member_frame_macs(mode: FunctionMode, direction: ChainDirection, port_mac: str) -> tuple[int, int]:
    """Return the source and destination MAC of the frames that a function receives at its port `port_mac`."""
    return DIRECTION_MACS[direction], mac_number(port_mac) if mode is FunctionMode.ROUTER else DIRECTION_MACS[
        1 - direction
    ]


def _local_members(lens: Lens, function: Function) -> list[Member]:
    """Return a function's members that have a port plugged in on this host."""
    return [
        member for member in function.members if any(_local_endpoint(lens, port) for port in member.ports)
    ]


def _is_healthy(lens: Lens, function: Function, member: Member) -> bool:
    """Return whether both ports of a function's member are up on one host, and no health probe has found the
    member dead."""
    ingress, egress = map(lens.endpoint, member.ports)
    if ingress is None or egress is None or ingress.host != egress.host:
        return False
    id = f"{function.chain}/{function.id}/{member.ingress}"
    health = None if function.probe_ms is None else lens.get(MemberHealth, id)
    return health is None or health.is_alive


def _deliver_to_member(
    function: Function, entry_port: ResolvedEndpoint, vni: int, direction: ChainDirection
) -> bytes:
    """Return the instructions that rewrite a chained packet's MACs and deliver it to a function's local port,
    bypassing that port's security groups."""
    assert entry_port.ofport is not None
    source, destination = member_frame_macs(function.mode, direction, entry_port.mac)
    macs = set_field("eth_src", source) + set_field("eth_dst", destination)
    return instructions(
        apply(NETWORK.set(vni), macs, receiver_actions(entry_port.ofport)), goto(Table.RESTORE)
    )


def _refusal_flows(priority: Priority, matched: bytes, reason: ChainRefusal) -> Iterator[Flow]:
    """Yield the two flows that drop the packets that `matched` selects, and show the reason in a trace.

    The flow in L2 writes `reason` to STEP, and the flow in CHAIN drops packets with that value.
    """
    yield priority.flow(matched, instructions(apply(STEP.set(reason)), goto(Table.CHAIN)))
    yield InChain.REFUSED.flow(match(**STEP.is_(reason)), b"")


def _member_port_flows(
    lens: Lens, function: Function, member: Member, direction: ChainDirection, onward: tuple[bytes, Table]
) -> Iterator[Flow | Meter]:
    """Yield the flows that deliver chained packets to a function's local member, and take them back from it.

    Other unicast to the member's entry port is dropped, except ARP and ND to a routing function's port
    without port security. `onward` holds the actions and the next table for packets that return from the
    member.
    """
    entry_port, exit_port = (_local_endpoint(lens, port) for port in direction.way_through(member))
    if entry_port is not None and (network := lens.network(entry_port.network)) is not None:
        to_port = {**NETWORK.is_(network.vni), "eth_dst": mac_number(entry_port.mac)}
        chained = match(**to_port, eth_src=CHAINED_MAC)
        yield InL2.TO_MEMBER.flow(chained, _deliver_to_member(function, entry_port, network.vni, direction))
        # Ports without port security answer a router's ARP and ND themselves.
        delivered = instructions(apply(receiver_actions(entry_port.ofport or 0)), goto(Table.RESTORE))
        for discovery in (
            (ARP, *_ND_MESSAGES) if function.mode is FunctionMode.ROUTER and not entry_port.security else ()
        ):
            yield InL2.MEMBER_DISCOVERY.flow(match(**to_port, **discovery), delivered)
        # A sender could otherwise skip the functions before this one.
        yield from _refusal_flows(InL2.NOT_CHAINED, match(**to_port), ChainRefusal.NOT_CHAINED)
    if exit_port is not None:
        yield from _return_flows(exit_port, direction, *onward)
        yield from _probe_flows(lens, function, exit_port, direction)


def _return_flows(
    exit_port: ResolvedEndpoint, direction: ChainDirection, actions: bytes, table: Table
) -> Iterator[Flow]:
    """Yield the flows that apply `actions` to the IP unicast that a function forwards out of `exit_port`, and
    send it to `table`.

    POLICY is cleared, so that no packet enters a chain a second time. Packets from the port's own addresses
    are not chained, and continue as from any endpoint.
    """
    assert exit_port.ofport is not None
    onward = apply(POLICY.set(0), set_field("eth_src", DIRECTION_MACS[direction]), actions)
    priority = InPortSecurity.FORWARDED if exit_port.security else InPortSecurity.OPEN_FORWARDED
    for eth_type in IP_TYPES:
        forwarded = match(in_port=exit_port.ofport, eth_type=eth_type, **UNICAST)
        yield priority.flow(forwarded, instructions(onward, goto(table)))
    for address in () if exit_port.security else exit_port.ips:
        from_own_address = match(in_port=exit_port.ofport, **prefix_match(address, "src"))
        yield InPortSecurity.OPEN_OWN_ADDRESS.flow(from_own_address, goto(Table.RESOLVE))


def _probe_flows(
    lens: Lens, function: Function, exit_port: ResolvedEndpoint, direction: ChainDirection
) -> Iterator[Flow | Meter]:
    """Yield the meter and the flows that send the health probes that return from `exit_port` to the agent.

    Each function has its own meter, so that a flood from another function can't make it seem dead.
    """
    assert exit_port.ofport is not None
    number = None if function.probe_ms is None else lens.meter_number(meter_of_probes(function.id))
    if number is None:
        return
    meter = packets_per_s(number, _PROBES_PER_S)
    yield meter
    to_agent = apply(punt(Punt.PROBE, ETHERNET_HEADER_BYTES, meter=meter))
    priority = InPortSecurity.PROBE if exit_port.security else InPortSecurity.OPEN_PROBE
    for sources in PROBE_ADDRESSES.values():
        probe = match(in_port=exit_port.ofport, **prefix_match(sources[direction], "src"))
        yield priority.flow(probe, to_agent)


def _local_endpoint(lens: Lens, port: str) -> ResolvedEndpoint | None:
    """Return a port's endpoint if the port is plugged in on this host, else None."""
    endpoint = lens.endpoint(port)
    return endpoint if endpoint is not None and endpoint.ofport is not None else None
