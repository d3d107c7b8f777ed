"""Numbered connections of the transport `direct`, between hosts of which one has a single address."""

from typing import Literal

import msgspec

MESSAGE_PORT = 7950
"""The UDP port at which hosts agree on the numbers of connections; next to those of tunnels."""
ECHO_PORT = MESSAGE_PORT + 1
"""The source port of a probe between two ranges, to which the far switch returns it."""
RETURNS_DIRECT_ECHOES = "returns direct echoes"
CONNECTION_NUMBERS = range(49152, 65536)
"""The dynamic ports (RFC 6335, section 6)."""


class ConnectionEnds(msgspec.Struct, frozen=True, gc=False):
    """The ends of a connection: ids of this host's endpoint and the far one, each with its port number."""

    version: int
    protocol: Literal["tcp", "udp"]
    own: str
    own_port: int
    far: str
    far_port: int


class DirectConnection(msgspec.Struct, frozen=True, gc=False):
    """A connection with an endpoint of `host`. On the underlay, its port is `number` at this host.

    `far_port` is that at the other end, which a NAT may have changed; 0: not known yet. `is_tunnelled`: the
    other host did not accept the number.
    """

    host: str
    number: int
    ends: ConnectionEnds
    far_port: int = 0
    is_tunnelled: bool = False

    @property
    def id(self) -> str:
        return connection_id(self.host, self.number)

    @property
    def has_flows(self) -> bool:
        return bool(self.far_port)


def connection_id(host: str, number: int) -> str:
    """Return the id of the connection with a number, between this host and another one."""
    return f"{host}/{number}"
