"""State that only a host's agent has, not the store: diagnoses that start there use it."""

from collections.abc import Mapping

import msgspec

from plait.model.entities import Endpoint, LiveHost
from plait.model.view.records import PeerStates, RemotePrefix


class ForeignEndpoint(msgspec.Struct, frozen=True):
    """An endpoint in a rack or another cluster, which the store does not have, and the host behind its
    VTEP."""

    endpoint: Endpoint
    host: LiveHost


class AgentKnowledge(msgspec.Struct, frozen=True):
    """`foreign_endpoints` and the prefixes that routers `learned` by BGP may be targets of a question.

    `peers`: for each host, the gateway hosts that it sees alive.
    """

    foreign_endpoints: tuple[ForeignEndpoint, ...] = ()
    peers: Mapping[str, PeerStates] = {}
    learned: tuple[RemotePrefix, ...] = ()


NOTHING = AgentKnowledge()
"""No agent was asked."""
