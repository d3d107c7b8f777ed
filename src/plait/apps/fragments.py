"""Datagrams that come in fragments to an address of this host: only the first fragment has ports.

ENTER          a fragment --> as what may be an answer: ENTER_FIT --> conntrack, until all have come
ENTER_BACKEND  an answer              --> the endpoint that asked
               a ping                 --> LOCAL
               a request, put together --> ENTER. A Linux kernel's tracker makes one packet of the fragments
               a request, in fragments --> the agent, which writes their port into LINK --> ENTER. Open
                                         vSwitch's own tracker lets them out as they came
"""

from collections.abc import Iterator, Mapping

from plait.flows.actions import to_agent
from plait.flows.flow import Flow, flow
from plait.flows.matches import FRAGMENT, NEW, WHOLE
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import LINK
from plait.wire.internet import ETH_IPV4, PROTO_ICMP, PROTO_ICMPV6
from plait.wire.openflow.actions import apply, goto, instructions, resubmit
from plait.wire.openflow.oxm import Value, match

_IS_WAITING = 1
"""In LINK, where nothing or a port stands otherwise: it came as a fragment, and its port is not known."""


def link_of(protocol: int, port: int) -> int:
    """Return the value of LINK for fragments to a port of TCP or UDP."""
    return protocol << 16 | port


def entering(to: Mapping[str, Value], fits: bytes, *, is_published: bool = False) -> Iterator[Flow]:
    """Yield the flows for fragments to one of this host's addresses; `fits` is what ENTER does with others.

    `is_published`: whether ports of the address may be forwarded to endpoints.
    """
    waiting = instructions(apply(fits, LINK.set(_IS_WAITING)), goto(Table.ENTER_FIT))
    yield flow(Table.ENTER, 250, match(**{**to, **FRAGMENT, **LINK.is_(0)}), waiting)
    request = {**to, **LINK.is_(_IS_WAITING), **NEW}
    protocol = PROTO_ICMP if to["eth_type"] == ETH_IPV4 else PROTO_ICMPV6
    yield flow(Table.ENTER_BACKEND, 80, match(**request, ct_nw_proto=protocol), goto(Table.LOCAL))
    if is_published:
        again = apply(LINK.set(0), resubmit(Table.ENTER))
        yield flow(Table.ENTER_BACKEND, 70, match(**request, **WHOLE), again)
        asked = to_agent(Punt.FRAGMENT)
        yield flow(Table.ENTER_BACKEND, 70, match(**request, **FRAGMENT), asked)
