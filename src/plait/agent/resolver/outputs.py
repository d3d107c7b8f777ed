"""Carry out the resolver's outputs: queries to upstream servers, late answers, and its timer."""

import asyncio
import math
from collections.abc import Callable
from time import monotonic

from plait.agent.resolver.upstream_sockets import UpstreamSockets
from plait.dns.asking import Ask
from plait.dns.output import Close, Open, Reply
from plait.dns.resolver import Resolver


class Outputs:
    """`reply` gets each late answer, behind the token of its query; `ask` each question for the agent."""

    def __init__(
        self, resolver: Resolver, reply: Callable[[object, bytes], None], ask: Callable[[Ask], None]
    ) -> None:
        self._resolver = resolver
        self._ask = ask
        self._reply = reply
        self._upstream_sockets = UpstreamSockets(resolver.forwarding, self.turn)
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    def tick(self) -> None:
        """Advance the resolver's time."""
        self._timer, self._due = None, math.inf
        self._resolver.tick(monotonic())
        self.turn()

    def turn(self) -> None:
        """Carry out the resolver's pending outputs. Call it after each of its turns."""
        for output in self._resolver.take_output():
            match output:
                case Open():
                    self._upstream_sockets.open(output)
                case Close(attempt):
                    self._upstream_sockets.close(attempt)
                case Reply(token, data):
                    self._reply(token, data)
        for ask in self._resolver.asking.take_output():
            self._ask(ask)
        due = self._resolver.next_deadline()
        if due < self._due:
            self._cancel_timer()
            self._due = due
            self._timer = asyncio.get_running_loop().call_later(max(0.0, due - monotonic()), self.tick)

    def end(self) -> None:
        """Abandon all queries in progress."""
        self._cancel_timer()
        self._upstream_sockets.end()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
