"""Upstream servers that do not answer. No sockets, no clock.

    no answer in time --> a check: questions that every server answers at once
                      --an answer--> the server lives, and was slow with one name
                      --none-------> silent: asked after all others, until it answers a check

One unanswered question says little: the name's own servers may be down. A company's server that is taken for
dead hides the company's names, because the next server does not know them.
"""

from plait.dns.output import Outbox
from plait.dns.resolv_conf import Server
from plait.dns.upstream import Bits, liveness_queries

CHECK_LASTS_S = 1.0
CHECK_EVERY_S = 5.0
"""The time from one check of a silent server to the next."""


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
