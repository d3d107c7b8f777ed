"""The marks of packets in service chains: in the register STEP on a host, and in their MACs elsewhere.

STEP bits 8 - 31   the host's number of the chain
     bits 1 - 7    the function that the packet goes to next; 0 in CHAIN_END
     bit 0         it is an answer, and passes the functions backwards

Values without a chain's number are reasons to drop the packet.
"""

from enum import IntEnum
from typing import Final

from plait.flows.address_numbers import mac_number
from plait.model.chains import Member, Mode


class Direction(IntEnum):
    """The path of a packet through its chain."""

    REQUEST = 0
    ANSWER = 1

    def way_through(self, member: Member) -> tuple[str, str]:
        """Return the ports by which the packet enters and leaves a member."""
        return (
            (member.ingress, member.egress) if self is Direction.REQUEST else (member.egress, member.ingress)
        )


class Refusal(IntEnum):
    """The values of STEP that CHAIN drops."""

    NOT_JOINED = 1
    NOT_CHAINED = 2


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
