"""The two ports of a function's member on this host, while the function is in a chain (`flows.py`).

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

from collections.abc import Iterator
from enum import IntEnum
from typing import Final

from plait.apps.tracking import receiver
from plait.features.chains.model import Function, Member, MemberHealth, Mode
from plait.features.chains.view import meter_of_probes
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, Meter, flow
from plait.flows.matches import IP_TYPES, UNICAST
from plait.flows.pipeline import ChainRefusal, Table
from plait.flows.punt import Punt, packets_per_s, punt
from plait.flows.registers import NETWORK, POLICY, STEP
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETHERNET_HEADER_BYTES
from plait.wire.openflow.actions import apply, goto, instructions, set_field
from plait.wire.openflow.oxm import match

_PROBES_PER_S = 1000
"""Three times as many as all members of a function return at the shortest interval."""


class Direction(IntEnum):
    """The path of a packet through its chain."""

    REQUEST = 0
    ANSWER = 1

    def way_through(self, member: Member) -> tuple[str, str]:
        """Return the ports by which the packet enters and leaves a member."""
        return (
            (member.ingress, member.egress) if self is Direction.REQUEST else (member.egress, member.ingress)
        )


CHAINED_MAC: Final = mac_number("02:70:6c:63:00:00")
"""The source of frames that are sent to a member's port, which takes no others."""
SIDE_MACS: Final = mac_number("02:70:6c:63:00:01"), mac_number("02:70:6c:63:00:02")
"""The sources of requests and of answers as functions see them: a bridge learns each at one port only."""

PROBE_ADDRESSES: Final = {4: ("198.18.0.1", "198.18.0.2"), 6: ("2001:2::1", "2001:2::2")}
"""The sources of probes and of their answers. These ranges are for tests of devices (RFC 2544, RFC 5180)."""
PROBE_PORT: Final = 7


def step_mark(chain: int, direction: Direction, step: int = 0) -> int:
    """Return the value of STEP."""
    return chain << 8 | step << 1 | direction


def macs_into(mode: Mode, direction: Direction, port_mac: str) -> tuple[int, int]:
    """Return source and destination of the frames that a member receives at the port with `port_mac`."""
    return SIDE_MACS[direction], mac_number(port_mac) if mode is Mode.ROUTER else SIDE_MACS[1 - direction]


def members_here(lens: Lens, function: Function) -> list[Member]:
    """Return the members that have a port plugged in on this host."""
    return [each for each in function.members if any(_here(lens, port) for port in each.ports)]


def is_living(lens: Lens, function: Function, member: Member) -> bool:
    """Whether both ports of a member are up on one host, and its probes have not failed."""
    ingress, egress = map(lens.endpoint, member.ports)
    if ingress is None or egress is None or ingress.host != egress.host:
        return False
    id = f"{function.chain}/{function.id}/{member.ingress}"
    health = None if function.probe_ms is None else lens.get(MemberHealth, id)
    return health is None or health.is_alive


def way_in(function: Function, entrance: ResolvedEndpoint, vni: int, direction: Direction) -> bytes:
    """Return the instructions that hand a packet to a member's port on this host, past the port's groups."""
    assert entrance.ofport is not None
    source, destination = macs_into(function.mode, direction, entrance.mac)
    macs = set_field("eth_src", source) + set_field("eth_dst", destination)
    return instructions(apply(NETWORK.set(vni), macs, receiver(entrance.ofport)), goto(Table.RESTORE))


def refused(priority: int, matched: bytes, reason: ChainRefusal) -> Iterator[Flow]:
    """Yield a flow of L2, and the flow of CHAIN that drops its packets and so names the reason."""
    yield flow(Table.L2, priority, matched, instructions(apply(STEP.set(reason)), goto(Table.CHAIN)))
    yield flow(Table.CHAIN, 100, match(**STEP.is_(reason)), b"")


def passage(
    lens: Lens, function: Function, member: Member, direction: Direction, onward: tuple[bytes, Table]
) -> Iterator[Flow | Meter]:
    """Yield the flows into a member and out of it; `onward`: the actions and the table behind it."""
    entrance, exit = (_here(lens, port) for port in direction.way_through(member))
    if entrance is not None and (network := lens.network(entrance.network)) is not None:
        to_port = {**NETWORK.is_(network.vni), "eth_dst": mac_number(entrance.mac)}
        chained = match(**to_port, eth_src=CHAINED_MAC)
        yield flow(Table.L2, 210, chained, way_in(function, entrance, network.vni, direction))
        # A sender could otherwise skip the functions before this one.
        yield from refused(200, match(**to_port), ChainRefusal.NOT_CHAINED)
    if exit is not None:
        yield from _out_of(exit, direction, *onward)
        yield from _probes(lens, function, exit, direction)


def _out_of(exit: ResolvedEndpoint, direction: Direction, actions: bytes, table: Table) -> Iterator[Flow]:
    """The policy is cleared, so that no packet enters a chain a second time."""
    assert exit.ofport is not None
    onward = apply(POLICY.set(0), set_field("eth_src", SIDE_MACS[direction]), actions)
    for eth_type in IP_TYPES:
        passed = match(in_port=exit.ofport, eth_type=eth_type, **UNICAST)
        yield flow(Table.PORT_SECURITY, _priority(exit), passed, instructions(onward, goto(table)))
    for address in () if exit.security else exit.ips:
        own = match(in_port=exit.ofport, **prefix_match(address, "src"))
        yield flow(Table.PORT_SECURITY, _priority(exit) + 1, own, goto(Table.RESOLVE))


def _probes(
    lens: Lens, function: Function, exit: ResolvedEndpoint, direction: Direction
) -> Iterator[Flow | Meter]:
    """Each function has a meter of its own, so that no other's flood makes it seem dead."""
    assert exit.ofport is not None
    number = None if function.probe_ms is None else lens.meter_number(meter_of_probes(function.id))
    if number is None:
        return
    meter = packets_per_s(number, _PROBES_PER_S)
    yield meter
    to_agent = apply(punt(Punt.PROBE, ETHERNET_HEADER_BYTES, meter=meter))
    for sources in PROBE_ADDRESSES.values():
        probe = match(in_port=exit.ofport, **prefix_match(sources[direction], "src"))
        yield flow(Table.PORT_SECURITY, _priority(exit) + 2, probe, to_agent)


def _priority(exit: ResolvedEndpoint) -> int:
    """Between a port's own addresses and its address pairs, or above the flow that admits everything."""
    return 96 if exit.security else 305


def _here(lens: Lens, port: str) -> ResolvedEndpoint | None:
    endpoint = lens.endpoint(port)
    return endpoint if endpoint is not None and endpoint.ofport is not None else None
