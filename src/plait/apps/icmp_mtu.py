"""Keep the MTU in IPv6 "packet too big" errors through translations.

Open vSwitch's userspace tracker mistakes the MTU for the checksum of the quoted UDP packet, and changes it
with the addresses (`conntrack.c`, 3.1). So the agent notes the MTU before the first translation, and writes
it back after the last:

ENTER          to an address that is translated here --> conntrack, as it is --> ENTER_FIT
ENTER_FIT      about a connection of UDP --> the agent, which notes the MTU --> ENTER_FIT
NEIGHBOUR      at a gateway host, whose last translation is done --> the agent --> NEIGHBOUR
DELIVER        at the endpoint --> the agent --> DELIVER
EXIT           from an endpoint that forwards --> the agent --> EXIT; at its gateway host once more
OUTSIDE        translated --> the agent --> OUTSIDE

Errors about TCP, the most frequent ones, don't pass through the agent on ingress.
"""

from collections.abc import Iterator, Mapping

from plait.flows.actions import to_agent
from plait.flows.flow import Flow, flow
from plait.flows.matches import ICMPV6, RELATED
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import FROM_TUNNEL, HAS_ICMP_MTU, ICMP_MTU
from plait.wire.internet import ETH_IPV4, PROTO_UDP, TOO_BIG_V6
from plait.wire.openflow.actions import apply, ct
from plait.wire.openflow.oxm import Value, match

_PRIORITY = 500
"""Above everything that a table does with other packets."""
_TOO_BIG = ICMPV6 | {"icmpv6_type": TOO_BIG_V6}
_NOTE = to_agent(Punt.MTU_NOTE)


def flows() -> Iterator[Flow]:
    """Yield the flows that every host has."""
    yield flow(Table.ENTER_FIT, _PRIORITY, match(**_TOO_BIG, **RELATED, ct_nw_proto=PROTO_UDP), _NOTE)
    yield exiting(FROM_TUNNEL.is_(0))
    put_back = to_agent(Punt.MTU_RESTORE)
    for table in (Table.OUTSIDE, Table.NEIGHBOUR, Table.DELIVER):
        yield flow(table, _PRIORITY, match(metadata=(HAS_ICMP_MTU, HAS_ICMP_MTU)), put_back)


def exiting(sender: Mapping[str, Value]) -> Flow:
    """EXIT's flow for errors that a sender's endpoint sends, before they are translated here."""
    return flow(Table.EXIT, _PRIORITY, match(**sender, **_TOO_BIG, **ICMP_MTU.is_(0)), _NOTE)


def entering(
    receiver: Mapping[str, Value], zone: int, actions: bytes = b"", *, is_published: bool = False
) -> Iterator[Flow]:
    """ENTER's flow for errors to an address that is translated in `zone`; `actions` are what others meet."""
    if receiver.get("eth_type") != ETH_IPV4:
        looked_up = apply(actions, ct(zone=zone, table=Table.ENTER_FIT))
        # An error about a published port still has the address of the host that received it.
        yield flow(Table.ENTER, _PRIORITY + is_published, match(**{**receiver, **_TOO_BIG}), looked_up)
