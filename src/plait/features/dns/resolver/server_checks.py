"""Checks for upstream servers that do not answer, or that lead back to this host. No sockets, no clock.

    no answer in time --> a check: questions that every server answers at once
                      --an answer--> the server lives, and was slow with one name
                      --none-------> silent: asked after all others, until it answers a check

One unanswered question says little: the name's own servers may be down. A company's server that is taken for
dead hides the company's names, because the next server does not know them.
"""

from plait.features.dns.resolver.upstream import Bits, Outbox, QueryKey, attempt, liveness_queries
from plait.wire.dns import Labels, Type
from plait.wire.resolv_conf import Server

CHECK_LASTS_S = 1.0
CHECK_EVERY_S = 5.0
"""The time from one check of a silent server to the next."""

ROUND_EVERY_S = 600.0
ROUND_LASTS_S = 5.0


class SilentServers:
    """Detects upstream servers that are down. `silent` are the servers that answered no check."""

    def __init__(self, outbox: Outbox, bits: Bits) -> None:
        self.silent: set[Server] = set()
        self._outbox = outbox
        self._bits = bits
        self._checks: dict[Server, tuple[float, list[int]]] = {}
        self._server_of: dict[int, Server] = {}

    @property
    def due(self) -> float:
        """The time of the next `tick`."""
        return min((due for due, _ in self._checks.values()), default=float("inf"))

    def keep(self, servers: tuple[Server, ...]) -> None:
        """Forget all other servers."""
        for server in (self.silent | self._checks.keys()) - set(servers):
            self.answered(server)

    def suspect(self, server: Server, now: float) -> None:
        """A question was not answered in time: check the server, unless that is under way."""
        if server not in self._checks:
            self._check(server, now)

    def received(self, attempt: int) -> None:
        """Any message is a sign of life, if it came for a check."""
        if (server := self._server_of.get(attempt)) is not None:
            self.answered(server)

    def answered(self, server: Server) -> None:
        """The server answered something."""
        self.silent.discard(server)
        self._end(server)

    def tick(self, now: float) -> bool:
        """Whether a server turned out to be silent."""
        before = len(self.silent)
        for server, (due, attempts) in list(self._checks.items()):
            if due > now:
                continue
            if attempts:
                self.silent.add(server)
                self._end(server)
                self._checks[server] = now + CHECK_EVERY_S, []
            else:
                self._check(server, now)
        return len(self.silent) > before

    def _check(self, server: Server, now: float) -> None:
        attempts = [self._outbox.open(server, each) for each in liveness_queries(self._bits)]
        self._server_of.update(dict.fromkeys(attempts, server))
        self._checks[server] = now + CHECK_LASTS_S, attempts

    def _end(self, server: Server) -> None:
        _, attempts = self._checks.pop(server, (0.0, ()))
        for each in attempts:
            del self._server_of[each]
            self._outbox.close(each)


class Loops:
    """Detects forwarding loops. `looping` are the servers that forward queries back to this host.

    Each server is asked for a name that nobody else asks for. If that question arrives at this host's own
    resolver, the server is left out until a later round shows that it leads elsewhere. Comparing addresses
    would miss loops through a second resolver.
    """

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
