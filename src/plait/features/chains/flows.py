"""A packet leaves its path at L2, on the sender's host, and passes one function after another.

    L2              sender in a group of one end, receiver in one of the other, and the port --> CHAIN
                    or from a classifier's port, and as it says --> CHAIN
    CHAIN           a member of the next function, by a hash of both addresses --> RESTORE, or TRANSPORT
    PORT_SECURITY   back from a member --> CHAIN; from the last one --> CHAIN_END
    CHAIN_END       the receiver, by its address --> L2

Rule 1: no host remembers a connection. The hash is symmetric, and all hosts know the same members, so
requests and answers meet in one member.
Rule 2: a packet is chosen by the MAC that it is for, after routing, so no other address of the receiver
avoids the chain.
Rule 3: later fragments have no ports, so all fragments between the two ends take the chain.

Between hosts the packet is an ordinary frame of the member's network. A fixed source MAC marks it, and the
member's port takes no other frames, so a sender can't address a later function. Ports in chains stay off the
fast path, which would learn a path past an application's bridge.

The two ports of a function's member on this host, while the function is in a chain.

    L2              a frame of the chain from another host --> the port; any other unicast is dropped
    PORT_SECURITY   from the port's own address --> on, as from every endpoint
                    a probe --> the agent
                    from any other address --> on in the chain

The port that a packet leaves by identifies chain, step and direction, so functions need no header of ours.

Packets are marked by their MACs between hosts, and by the register STEP on a host:

STEP bits 8 - 31   the host's number of the chain
     bits 1 - 7    the function that the packet goes to next; 0 in CHAIN_END
     bit 0         it is an answer, and passes the functions backwards

Values without a chain's number are reasons to drop the packet (`ChainRefusal`).
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from itertools import product
from typing import Final

from plait.apps.tracking import receiver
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
from plait.features.on_demand.flows import asked_network, asking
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
from plait.model.policy import Protocol
from plait.model.slots import port_prefixes
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETHERNET_HEADER_BYTES, PROTO_ICMPV6
from plait.wire.openflow.actions import apply, conjunction, goto, instructions, multipath, resubmit, set_field
from plait.wire.openflow.oxm import Value, match

_TO_CHAIN = goto(Table.CHAIN)
_DISCOVERY = SOLICITATION, ADVERTISEMENT | {"nw_ttl": 255}
_PROBES_PER_S = 1000
"""Three times as many as all members of a function return at the shortest interval."""


CHAINED_MAC: Final = mac_number("02:70:6c:63:00:00")
"""The source of frames that are sent to a member's port, which takes no others."""
SIDE_MACS: Final = mac_number("02:70:6c:63:00:01"), mac_number("02:70:6c:63:00:02")
"""The sources of requests and of answers as functions see them: a bridge learns each at one port only."""

PROBE_ADDRESSES: Final = {4: ("198.18.0.1", "198.18.0.2"), 6: ("2001:2::1", "2001:2::2")}
"""The sources of probes and of their answers. These ranges are for tests of devices (RFC 2544, RFC 5180)."""
PROBE_PORT: Final = 7


class ChainDirection(IntEnum):
    """The path of a packet through its chain."""

    REQUEST = 0
    ANSWER = 1

    def way_through(self, member: Member) -> tuple[str, str]:
        """Return the ports by which the packet enters and leaves a member."""
        return (
            (member.ingress, member.egress)
            if self is ChainDirection.REQUEST
            else (member.egress, member.ingress)
        )


def chain_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """The flows of a chain that begins on this host, or has a member here."""
    chain, number = lens.get(Chain, id), number_of(lens, id)
    if chain is None or number is None:
        return
    for direction in _directions(chain):
        course = _OneDirection(lens, chain, number, direction)
        yield from course.from_senders() if chain.classifiers is None else course.from_classifiers()
        yield from course.from_members()


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """An endpoint as a receiver: packets to it enter its chains, and return to it after the last function."""
    endpoint = lens.endpoint(id)
    chains = chains_of(lens, endpoint.groups) if endpoint is not None and endpoint.groups else ()
    others = classifying(lens)
    network = lens.network(endpoint.network) if endpoint is not None and (chains or others) else None
    if endpoint is None or network is None:
        return
    for chain in others:
        yield from _to_classified(lens, chain, endpoint, network.vni)
    for chain, direction in ((each, direction) for each in chains for direction in _directions(each)):
        number = number_of(lens, chain.id)
        if number is None or set(endpoint.groups).isdisjoint(_ends(chain, direction)[1]):
            continue
        is_joined = _is_joined(lens, chain, endpoint)
        clause = apply(conjunction(_conjunction(number, direction, is_joined=is_joined), 1, 2))
        for mac in {endpoint.mac, *(mac for _, mac in endpoint.macs)}:
            to_mac = match(**NETWORK.is_(network.vni), eth_dst=mac_number(mac))
            yield _priority(chain, direction).flow(to_mac, clause)
        if is_joined and has_members_here(lens, chain.id):
            yield from _to_receiver(endpoint, network.vni, step_mark(number, direction))


def receiver_lookup_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the on-demand lookups of receivers, on hosts that have a member of the chain."""
    number = number_of(lens, id) if lens.get(Chain, id) is not None else None
    if number is None or not lens.asks_at_all() or not has_members_here(lens, id):
        return
    joined = {each for near in networks_of_functions(lens, id) for each in lens.joined(near)}
    for network in filter(None, (asked_network(lens, each) for each in sorted(joined))):
        for direction, subnet in product(ChainDirection, lens.subnets(network.id)):
            returned: Fields = {
                **STEP.is_(step_mark(number, direction)),
                **prefix_match(subnet.prefix, "dst"),
            }
            yield asking(Table.CHAIN_END, returned, network)


def _to_classified(lens: Lens, chain: Chain, endpoint: ResolvedEndpoint, vni: int) -> Iterator[Flow]:
    """Yield the flows from the last function to an endpoint, if a classifier's packets may be for it."""
    number = number_of(lens, chain.id)
    if number is None or not has_members_here(lens, chain.id) or not _is_joined(lens, chain, endpoint):
        return
    for direction in _directions(chain):
        if any(
            each.target is None or each.target.port == endpoint.id for each in _classifiers(chain, direction)
        ):
            yield from _to_receiver(endpoint, vni, step_mark(number, direction))


def _is_joined(lens: Lens, chain: Chain, endpoint: ResolvedEndpoint) -> bool:
    return networks_of_functions(lens, chain.id) <= set(lens.joined(endpoint.network))


def _to_receiver(endpoint: ResolvedEndpoint, vni: int, mark: int) -> Iterator[Flow]:
    for address in endpoint.ips:
        found = apply(NETWORK.set(vni), set_field("eth_dst", mac_number(endpoint.mac_of(address))))
        asked = match(**STEP.is_(mark), **prefix_match(address, "dst"))
        yield InChainEnd.RECEIVER.flow(asked, instructions(found, goto(Table.L2)))


class _OneDirection:
    """One direction of a chain. `_functions` are in the order of its packets; None: not known."""

    def __init__(self, lens: Lens, chain: Chain, number: int, direction: ChainDirection) -> None:
        self._lens = lens
        self._chain = chain
        self._number = number
        self._direction = direction
        in_order = chain.functions if direction is ChainDirection.REQUEST else chain.functions[::-1]
        self._functions = [function_of(lens, chain.id, id) for id in in_order]

    def from_senders(self) -> Iterator[Flow]:
        """Yield the flows for packets of this host's endpoints."""
        senders, _ = _ends(self._chain, self._direction)
        policies = {each.number for group in senders for each in self._lens.policies_of(group)}
        if not policies:
            return
        priority = _priority(self._chain, self._direction)
        joined, apart = (
            _conjunction(self._number, self._direction, is_joined=each) for each in (True, False)
        )
        yield from _refused(priority, match(conj_id=apart), ChainRefusal.NOT_JOINED)
        clauses = conjunction(apart, 2, 2)
        # A chain whose functions are all bypassed takes no packets.
        if (first := self._next(0)) is not None:
            choose, choices = self._into(first)
            yield priority.flow(match(conj_id=joined), instructions(apply(choose), _TO_CHAIN))
            yield from choices
            clauses += conjunction(joined, 2, 2)
        for policy, traffic in product(policies, _traffic(self._chain, self._direction)):
            yield priority.flow(match(**POLICY.is_(policy), **traffic), apply(clauses))

    def from_classifiers(self) -> Iterator[Flow]:
        """Yield the flows for packets of the ports on this host that classifiers name."""
        lens, priority, first = self._lens, _priority(self._chain, self._direction), self._next(0)
        if first is None:
            return
        for each in _classifiers(self._chain, self._direction):
            sender = _here(lens, each.source.port)
            receiver = None if each.target is None else lens.endpoint(each.target.port)
            if sender is None or (each.target is not None and receiver is None):
                continue
            is_joined = all(
                _is_joined(lens, self._chain, end) for end in (sender, receiver) if end is not None
            )
            if each.version == 6 and not sender.security:
                yield from _discovery_of(sender)
            choose, choices = self._into(first)
            yield from choices if is_joined else ()
            for to, traffic in product(_frames_to(lens, receiver), _classified(each)):
                matched = match(in_port=sender.ofport or 0, **to, **traffic)
                if is_joined:
                    yield priority.flow(matched, instructions(apply(choose), _TO_CHAIN))
                else:
                    yield from _refused(priority, matched, ChainRefusal.NOT_JOINED)

    def from_members(self) -> Iterator[Flow | Meter]:
        """Yield the flows for packets that pass members on this host."""
        for step, function in enumerate(self._functions):
            if function is None or not (here := _members_here(self._lens, function)):
                continue
            if (following := self._next(step + 1)) is None:
                actions, table = STEP.set(step_mark(self._number, self._direction)), Table.CHAIN_END
            else:
                (actions, choices), table = self._into(following), Table.CHAIN
                yield from choices
            for member in here:
                yield from _passage(self._lens, function, member, self._direction, (actions, table))

    def _next(self, first: int) -> int | None:
        """Return the first step from `first` on that is not bypassed."""
        for step, function in list(enumerate(self._functions))[first:]:
            if function is None or function.on_failure is OnFailure.DROP or self._living(function):
                return step
        return None

    def _living(self, function: Function) -> list[tuple[Member, bytes]]:
        """Return the members that take packets, each with the instructions that send packets there."""
        ways = ((each, self._way_to(function, each)) for each in function.members)
        living = [(each, way) for each, way in ways if way and _is_living(self._lens, function, each)]
        return self._lens.attended(living, lambda each: each[0].ports[0])

    def _into(self, step: int) -> tuple[bytes, list[Flow]]:
        """Return the actions that choose a member of a step, and the flows of CHAIN for their result.

        The first hash chooses one of all slots. The second one counts where that has no living member.
        """
        mark, function = step_mark(self._number, self._direction, step), self._functions[step]
        living = [] if function is None else self._living(function)
        if function is None or not living:
            return STEP.set(mark), []
        actions, flows = STEP.set(mark), []
        slots = 1 + max(each.slot for each in function.members)
        choices = [(InChain.FIRST_CHOICE, FIRST_CHOICE, slots, [each.slot for each, _ in living])]
        if len(living) < slots:
            choices.append((InChain.SECOND_CHOICE, SECOND_CHOICE, len(living), list(range(len(living)))))
        for turn, (priority, choice, links, of_living) in enumerate(choices):
            actions += multipath(links, choice.field, choice.offset, choice.bits, of="addresses", basis=turn)
            for link, (_, way) in zip(of_living, living, strict=True):
                flows.append(priority.flow(match(**STEP.is_(mark), **choice.is_(link)), way))
        return actions, flows

    def _way_to(self, function: Function, member: Member) -> bytes:
        """Return the instructions that send a packet to a member; none if its port is nowhere."""
        entrance = self._lens.endpoint(self._direction.way_through(member)[0])
        network = None if entrance is None else self._lens.network(entrance.network)
        if entrance is None or network is None:
            return b""
        if entrance.ofport is not None:
            return _way_in(function, entrance, network.vni, self._direction)
        host = self._lens.host(entrance.host or "")
        if host is None:
            return b""
        macs = set_field("eth_src", CHAINED_MAC) + set_field("eth_dst", mac_number(entrance.mac))
        return instructions(
            apply(NETWORK.set(network.vni), macs, tunnel_to(host.vtep)), goto(Table.TRANSPORT)
        )


def _directions(chain: Chain) -> Iterable[ChainDirection]:
    return (ChainDirection.REQUEST,) if chain.is_one_way else ChainDirection


def _classifiers(chain: Chain, direction: ChainDirection) -> Iterable[Classifier]:
    own = chain.classifiers or ()
    return own if direction is ChainDirection.REQUEST else filter(None, (each.of_answers() for each in own))


def _frames_to(lens: Lens, receiver: ResolvedEndpoint | None) -> Iterator[Fields]:
    """Yield the matches of frames for an endpoint, or for any."""
    if receiver is None:
        yield UNICAST
    elif (network := lens.network(receiver.network)) is not None:
        for mac in {receiver.mac, *(mac for _, mac in receiver.macs)}:
            yield {**NETWORK.is_(network.vni), "eth_dst": mac_number(mac)}


def _discovery_of(sender: ResolvedEndpoint) -> Iterator[Flow]:
    """ND would not survive a router. Without its input port it matches no classifier."""
    unchained = apply(set_field("in_port", 0), resubmit(Table.L2))
    for each in _DISCOVERY:
        yield InL2.DISCOVERY.flow(match(in_port=sender.ofport or 0, **UNICAST, **each), unchained)


def _classified(classifier: Classifier) -> Iterator[Fields]:
    """Yield the matches of a classifier's headers."""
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
    own = {**fields, "ip_proto": PROTO_ICMPV6 if is_icmpv6 else protocol.number}
    ranges = [
        [None] if each is None else port_prefixes(*each)
        for each in (classifier.source_ports, classifier.target_ports)
    ]
    for both in product(*ranges):
        yield own | {
            f"{protocol}_{end}": each
            for end, each in zip(("src", "dst"), both, strict=True)
            if each is not None
        }
    # Rule 3. Later fragments of IPv6 have no protocol either.
    if classifier.version == 6:
        yield {**fields, **FRAGMENT}
    elif classifier.source_ports or classifier.target_ports:
        yield {**own, **FRAGMENT}


def _ends(chain: Chain, direction: ChainDirection) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the groups of the senders and those of the receivers."""
    return (
        (chain.sources, chain.targets)
        if direction is ChainDirection.REQUEST
        else (chain.targets, chain.sources)
    )


def _priority(chain: Chain, direction: ChainDirection) -> Priority:
    """A packet that could be both counts as a request."""
    return InL2.CLASSIFIER.at(2 * (MAX_POSITION - chain.position) + (direction is ChainDirection.REQUEST))


def _conjunction(number: int, direction: ChainDirection, *, is_joined: bool) -> int:
    return number << 2 | direction << 1 | is_joined


def _traffic(chain: Chain, direction: ChainDirection) -> Iterator[Fields]:
    end = "dst" if direction is ChainDirection.REQUEST else "src"
    for eth_type in IP_TYPES:
        yield {"eth_type": eth_type, **(FRAGMENT if chain.ports else {})}
        for each in chain.ports:
            for prefix in port_prefixes(each.first, each.last):
                ports = {} if prefix is None else {f"{each.protocol}_{end}": prefix}
                yield {"eth_type": eth_type, "ip_proto": each.protocol.number, **ports}


def step_mark(chain: int, direction: ChainDirection, step: int = 0) -> int:
    """Return the value of STEP."""
    return chain << 8 | step << 1 | direction


def macs_into(mode: FunctionMode, direction: ChainDirection, port_mac: str) -> tuple[int, int]:
    """Return source and destination of the frames that a member receives at the port with `port_mac`."""
    return SIDE_MACS[direction], mac_number(port_mac) if mode is FunctionMode.ROUTER else SIDE_MACS[
        1 - direction
    ]


def _members_here(lens: Lens, function: Function) -> list[Member]:
    """Return the members that have a port plugged in on this host."""
    return [each for each in function.members if any(_here(lens, port) for port in each.ports)]


def _is_living(lens: Lens, function: Function, member: Member) -> bool:
    """Whether both ports of a member are up on one host, and its probes have not failed."""
    ingress, egress = map(lens.endpoint, member.ports)
    if ingress is None or egress is None or ingress.host != egress.host:
        return False
    id = f"{function.chain}/{function.id}/{member.ingress}"
    health = None if function.probe_ms is None else lens.get(MemberHealth, id)
    return health is None or health.is_alive


def _way_in(function: Function, entrance: ResolvedEndpoint, vni: int, direction: ChainDirection) -> bytes:
    """Return the instructions that hand a packet to a member's port on this host, past the port's groups."""
    assert entrance.ofport is not None
    source, destination = macs_into(function.mode, direction, entrance.mac)
    macs = set_field("eth_src", source) + set_field("eth_dst", destination)
    return instructions(apply(NETWORK.set(vni), macs, receiver(entrance.ofport)), goto(Table.RESTORE))


def _refused(priority: Priority, matched: bytes, reason: ChainRefusal) -> Iterator[Flow]:
    """Yield a flow of L2, and the flow of CHAIN that drops its packets and so names the reason."""
    yield priority.flow(matched, instructions(apply(STEP.set(reason)), goto(Table.CHAIN)))
    yield InChain.REFUSED.flow(match(**STEP.is_(reason)), b"")


def _passage(
    lens: Lens, function: Function, member: Member, direction: ChainDirection, onward: tuple[bytes, Table]
) -> Iterator[Flow | Meter]:
    """Yield the flows into a member and out of it; `onward`: the actions and the table behind it."""
    entrance, exit = (_here(lens, port) for port in direction.way_through(member))
    if entrance is not None and (network := lens.network(entrance.network)) is not None:
        to_port = {**NETWORK.is_(network.vni), "eth_dst": mac_number(entrance.mac)}
        chained = match(**to_port, eth_src=CHAINED_MAC)
        yield InL2.TO_MEMBER.flow(chained, _way_in(function, entrance, network.vni, direction))
        # Ports without port security answer a router's ARP and ND themselves.
        delivered = instructions(apply(receiver(entrance.ofport or 0)), goto(Table.RESTORE))
        for each in (
            (ARP, *_DISCOVERY) if function.mode is FunctionMode.ROUTER and not entrance.security else ()
        ):
            yield InL2.MEMBER_DISCOVERY.flow(match(**to_port, **each), delivered)
        # A sender could otherwise skip the functions before this one.
        yield from _refused(InL2.NOT_CHAINED, match(**to_port), ChainRefusal.NOT_CHAINED)
    if exit is not None:
        yield from _out_of(exit, direction, *onward)
        yield from _probes(lens, function, exit, direction)


def _out_of(
    exit: ResolvedEndpoint, direction: ChainDirection, actions: bytes, table: Table
) -> Iterator[Flow]:
    """The policy is cleared, so that no packet enters a chain a second time."""
    assert exit.ofport is not None
    onward = apply(POLICY.set(0), set_field("eth_src", SIDE_MACS[direction]), actions)
    priority = InPortSecurity.FORWARDED if exit.security else InPortSecurity.OPEN_FORWARDED
    for eth_type in IP_TYPES:
        passed = match(in_port=exit.ofport, eth_type=eth_type, **UNICAST)
        yield priority.flow(passed, instructions(onward, goto(table)))
    for address in () if exit.security else exit.ips:
        own = match(in_port=exit.ofport, **prefix_match(address, "src"))
        yield InPortSecurity.OPEN_OWN_ADDRESS.flow(own, goto(Table.RESOLVE))


def _probes(
    lens: Lens, function: Function, exit: ResolvedEndpoint, direction: ChainDirection
) -> Iterator[Flow | Meter]:
    """Each function has a meter of its own, so that no other's flood makes it seem dead."""
    assert exit.ofport is not None
    number = None if function.probe_ms is None else lens.meter_number(meter_of_probes(function.id))
    if number is None:
        return
    meter = packets_per_s(number, _PROBES_PER_S)
    yield meter
    to_agent = apply(punt(Punt.PROBE, ETHERNET_HEADER_BYTES, meter=meter))
    priority = InPortSecurity.PROBE if exit.security else InPortSecurity.OPEN_PROBE
    for sources in PROBE_ADDRESSES.values():
        probe = match(in_port=exit.ofport, **prefix_match(sources[direction], "src"))
        yield priority.flow(probe, to_agent)


def _here(lens: Lens, port: str) -> ResolvedEndpoint | None:
    endpoint = lens.endpoint(port)
    return endpoint if endpoint is not None and endpoint.ofport is not None else None
