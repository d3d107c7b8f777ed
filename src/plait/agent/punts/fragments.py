"""Fragments to a published port or a service: only the first fragment of a datagram has the port.

A connection tracker has held the fragments until all had arrived (`apps/fragments.py`, `apps/balance.py`), so
they arrive together and in order. The agent remembers the port from the first fragment to the last.
"""

from plait.agent.punts.punted import Onward, Punted
from plait.apps.fragments import link_of
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, NETWORK
from plait.wire.fragment import decode_fragment
from plait.wire.openflow.actions import resubmit

REMEMBERED_MAX = 1000
"""Datagrams whose last fragment has not come: a meter may have dropped it."""


class Fragments:
    """Finds the port of each fragment by the first fragment of its datagram."""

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
            self._links[fragment.datagram] = link_of(fragment.protocol, fragment.port)
        link = self._links.get(fragment.datagram)
        if fragment.is_last:
            self._links.pop(fragment.datagram, None)
        if link is None:
            return None
        if punted.table == Table.BACKEND:
            # As the endpoint sent it.
            return Onward(punted.frame, LINK.set(link) + resubmit(Table.CLASSIFY), punted.ofport)
        way = NETWORK.set(punted.vni) + LINK.set(link) + resubmit(Table.ENTER)
        return Onward(punted.frame, way)
