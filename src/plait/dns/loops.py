"""Upstream servers that lead back to this host. No sockets, no clock.

Each server is asked for a name that nobody else asks for. If that question arrives at this host's own
resolver, the server is left out until a later round shows that it leads elsewhere.

Comparing addresses would miss loops through a second resolver.
"""

from plait.dns.output import Outbox
from plait.dns.resolv_conf import Server
from plait.dns.upstream import Bits, QueryKey, attempt
from plait.wire.dns import Labels, Type

ROUND_EVERY_S = 600.0
ROUND_LASTS_S = 5.0


class Loops:
    """Detects forwarding loops. `looping` are the servers that forward queries back to this host."""

    def __init__(self, outbox: Outbox, bits: Bits) -> None:
        self.looping: set[Server] = set()
        self.due = 0.0
        self._outbox = outbox
        self._bits = bits
        self._servers: tuple[Server, ...] = ()
        self._names: dict[Labels, Server] = {}
        self._attempts: list[int] = []
        self._found: set[Server] = set()

    def use(self, servers: tuple[Server, ...], now: float) -> None:
        """Check these servers from now on, beginning at once."""
        self._servers = servers
        self.looping &= set(servers)
        self._end()
        self.due = now

    def came_back(self, name: Labels) -> bool:
        """Whether a client's question is one of ours; its server is left out from now on."""
        if (server := self._names.get(name)) is None:
            return False
        self._found.add(server)
        self.looping.add(server)
        return True

    def tick(self, now: float) -> None:
        """Begin a round, or end the one under way."""
        if now < self.due:
            return
        if self._names:
            self.looping = set(self._found)
            self._end()
            self.due = now + ROUND_EVERY_S
            return
        self.due = now + (ROUND_LASTS_S if self._servers else ROUND_EVERY_S)
        for server in self._servers:
            # `.test` is nobody's (RFC 6761, 6.2), but is forwarded.
            name = (b"%032x" % self._bits(128), b"test")
            made = attempt(QueryKey(name, Type.A, False, False), self._bits)
            self._names[name] = server
            self._attempts.append(self._outbox.open(server, made.message))

    def _end(self) -> None:
        for each in self._attempts:
            self._outbox.close(each)
        self._attempts.clear()
        self._names.clear()
        self._found.clear()
