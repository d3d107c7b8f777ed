"""A backend's refusal of a new TCP connection goes to the agent, which lets the client try once more.

    RESTORE      from a backend's TCP port --> HANDSHAKE
    HANDSHAKE    SYN-ACK --> marked as accepted --> DELIVER; RST-ACK --> conntrack --> REFUSAL
    REFUSAL      of a service's connection that was never accepted --> the agent
    LEAVE        the same for a published service, whose flows set the mark (`published_service.py`)

A server may close its port before its backend is drained: Docker, for one, reports a stop only after it has
sent the signal. The reset ends the connection in the tracker, so a repeated SYN is balanced anew
(`agent/punts/services.py`). Flows can't read sequence numbers. So a mark distinguishes a refusal from the
reset of an open connection, which must not depend on the agent.
"""

from collections.abc import Iterator

from plait.apps.service_rules import RESTORED
from plait.apps.tracking import ZONE_OF_TRANSLATED
from plait.flows.actions import to_agent
from plait.flows.connection import State
from plait.flows.flow import Flow, flow
from plait.flows.matches import IP_TYPES, in_state
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_TCP, TCP_ACK, TCP_RST, TCP_SYN
from plait.wire.openflow.actions import apply, ct, nat, set_field
from plait.wire.openflow.oxm import Value, match

BALANCED = 1 << 16
"""In the mark of a connection to a published service: it has a backend."""
_ACCEPTED = 1 << 18
"""In the mark of a connection to a service: its backend has answered the SYN with a SYN-ACK."""
MARK_ACCEPTED = set_field("ct_mark", _ACCEPTED, _ACCEPTED)

_FLAGS = TCP_SYN | TCP_RST | TCP_ACK
SYN_ACK: dict[str, Value] = {"ip_proto": PROTO_TCP, "tcp_flags": (TCP_SYN | TCP_ACK, _FLAGS)}
_RST_ACK: dict[str, Value] = {"ip_proto": PROTO_TCP, "tcp_flags": (TCP_RST | TCP_ACK, _FLAGS)}


def switch(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that are the same on every host."""
    accepted = apply(ct(MARK_ACCEPTED, nat(), commit=True, zone=ZONE_OF_TRANSLATED, table=Table.DELIVER))
    look_up = apply(ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.REFUSAL))
    refusal = to_agent(Punt.BACKEND_REFUSAL)
    for eth_type in IP_TYPES:
        yield flow(Table.HANDSHAKE, 100, match(eth_type=eth_type, **SYN_ACK), accepted)
        yield flow(Table.HANDSHAKE, 100, match(eth_type=eth_type, **_RST_ACK), look_up)
        yield flow(Table.HANDSHAKE, 50, match(eth_type=eth_type), RESTORED)
        published = match(eth_type=eth_type, **_RST_ACK, ct_mark=(BALANCED, BALANCED | _ACCEPTED))
        yield flow(Table.LEAVE, 500, published, refusal)
    refused = match(**in_state(State.REPLY | State.SOURCE_TRANSLATED), ct_mark=(0, _ACCEPTED))
    yield flow(Table.REFUSAL, 100, refused, refusal)
