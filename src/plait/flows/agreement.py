"""Whether a real switch takes the same path as the simulated one, by the output of `ofproto/trace`.

A step is (table, priority, cookie): enough to tell flows apart, whatever numbers a switch gave its ports.
"""

import re
from collections.abc import Callable
from typing import Final

from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.trace import Trace

SwitchStep = tuple[int, int, int]

_STEP: Final = re.compile(r"^ *(\d+)\. (?:.*, )?priority (\d+), cookie (0x[0-9a-f]+)$", re.MULTILINE)


def steps_of(text: str) -> tuple[SwitchStep, ...]:
    """The flows that `ofproto/trace` names; those without a cookie are not ours (other bridges, misses)."""
    return tuple(
        (int(table), int(priority), int(cookie, 16)) for table, priority, cookie in _STEP.findall(text)
    )


def expected_steps(
    send: Callable[[Packet], Trace], packet: Packet, cookie_of: Callable[[Flow], int]
) -> tuple[SwitchStep, ...]:
    """Return the steps that `ofproto/trace` should print. Where the packet's size decides, it follows both
    paths: first that of a packet that is too large."""
    flows = (step.flow for step in send(Packet(packet.fields, None)).steps if step.flow is not None)
    return tuple((flow.table, flow.priority, cookie_of(flow)) for flow in flows)
