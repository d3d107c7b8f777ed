"""The first refusal of a connection by a service's backend is dropped; a second one reaches the client.

The client repeats its SYN after a second (RFC 6298, section 2.1). By then a backend that stops is drained,
and the connection gets another one (`apps/refusals.py`).
"""

from collections import OrderedDict
from collections.abc import Hashable

from plait.agent.punts.punted import Onward, Punted
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK, OUT_PORT, ROUTER
from plait.wire.conversation import decode_conversation, decode_tcp_numbers
from plait.wire.openflow.actions import resubmit

REMEMBERED = 16_384
"""Refused connections that are remembered: those of 16 s, at the rate of their meter."""


class BackendRefusals:
    """The connections whose refusal was dropped, oldest first."""

    def __init__(self) -> None:
        self._dropped: OrderedDict[Hashable, None] = OrderedDict()

    def forward(self, punted: Punted) -> Onward | None:
        """Return the reset to forward to the client, or None to drop it. Raises MalformedMessage."""
        sequence, acknowledged = decode_tcp_numbers(punted.frame)
        connection = punted.out_port, decode_conversation(punted.frame), acknowledged
        # The reset of a closed port has the sequence number 0 (RFC 9293, section 3.10.7.1).
        if sequence == 0 and connection not in self._dropped:
            self._dropped[connection] = None
            if len(self._dropped) > REMEMBERED:
                self._dropped.popitem(last=False)
            return None
        registers = NETWORK.set(punted.vni) + ROUTER.set(punted.router) + OUT_PORT.set(punted.out_port)
        # The packet has no mark any more, so LEAVE lets it pass.
        table = Table.LEAVE if punted.table == Table.LEAVE else Table.DELIVER
        return Onward(punted.frame, registers + resubmit(table))
