"""Packets of services and published ports that need a memory: backends' refusals, and fragments."""

from collections import OrderedDict
from collections.abc import Hashable

from plait.agent.punts.dispatch import Onward, Punted
from plait.apps.nat_exceptions import fragment_link
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, NETWORK, OUT_PORT, ROUTER
from plait.wire.conversation import decode_conversation, decode_tcp_numbers
from plait.wire.fragment import decode_fragment
from plait.wire.openflow.actions import resubmit

REMEMBERED = 16_384
"""Refused connections that are remembered: those of 16 s, at the rate of their meter."""

REMEMBERED_MAX = 1000
"""Datagrams whose last fragment has not come: a meter may have dropped it."""


class BackendRefusals:
    """The first refusal of a connection by a service's backend is dropped; a second one reaches the client.

    The client repeats its SYN after a second (RFC 6298, section 2.1). By then a backend that stops is
    drained, and the connection gets another one (`apps/service_connections.py`).
    """

    def __init__(self) -> None:
        self._dropped: OrderedDict[Hashable, None] = OrderedDict()
        """The connections whose refusal was dropped, oldest first."""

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


class Fragments:
    """Finds the port of each fragment by the first fragment of its datagram, which alone has it.

    A connection tracker has held the fragments until all had arrived (`apps/nat_exceptions.py`,
    `apps/balance.py`), so they arrive together and in order. The agent remembers the port from the first
    fragment to the last.
    """

    def __init__(self) -> None:
        self._links: dict[tuple[bytes, int, int], int] = {}

    def forward(self, punted: Punted) -> Onward | None:
        """Return the fragment with its port; None where the first fragment did not come.

        Raises MalformedMessage.
        """
        fragment = decode_fragment(punted.frame)
        if fragment.port is not None:
            if len(self._links) >= REMEMBERED_MAX:
                del self._links[next(iter(self._links))]
            self._links[fragment.datagram] = fragment_link(fragment.protocol, fragment.port)
        link = self._links.get(fragment.datagram)
        if fragment.is_last:
            self._links.pop(fragment.datagram, None)
        if link is None:
            return None
        if punted.table == Table.BACKEND:
            # As the endpoint sent it.
            return Onward(punted.frame, LINK.set(link) + resubmit(Table.CLASSIFY), punted.ofport)
        actions = NETWORK.set(punted.vni) + LINK.set(link) + resubmit(Table.ENTER)
        return Onward(punted.frame, actions)
