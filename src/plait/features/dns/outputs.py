"""Carry out the resolver's outputs: queries to upstream servers, late answers, and its timer.

Each query has its own socket, and so its own source port: a forger has to guess the port besides the id, and
the kernel drops packets from any other address. The sockets are opened in the host's own namespace, not in
that of endpoints.
"""

import asyncio
import math
import socket
from collections.abc import Awaitable, Callable
from time import monotonic

from plait.features.dns.resolver.first_answers import AskDocker
from plait.features.dns.resolver.forwarding import GIVEN_UP_AFTER_S
from plait.features.dns.resolver.protocol import ToAgent
from plait.features.dns.resolver.resolver import Resolver
from plait.features.dns.resolver.upstream import Close, Open, Reply
from plait.net.transport import dns_client
from plait.wire.dns import MAX_MESSAGE_BYTES


class Outputs:
    """`reply` gets each late answer, behind the token of its query; `to_agent` each message for the agent."""

    def __init__(
        self, resolver: Resolver, reply: Callable[[object, bytes], None], to_agent: Callable[[ToAgent], None]
    ) -> None:
        self._resolver = resolver
        self._to_agent = to_agent
        self._reply = reply
        self.on_turn: Callable[[], None] = lambda: None
        self.ask_docker: Callable[[AskDocker], None] = lambda asked: None
        self.from_elsewhere: Callable[..., Awaitable[bytes]] | None = None
        """Replaces `dns_client.exchange`, and all sockets, if the host is another machine."""
        self._forwarding = resolver.forwarding
        self._sockets: dict[int, socket.socket] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    def tick(self) -> None:
        """Advance the resolver's time."""
        self._timer, self._due = None, math.inf
        self._resolver.tick(monotonic())
        self.turn()

    def turn(self) -> None:
        """Carry out the resolver's pending outputs. Call it after each of its turns."""
        self.on_turn()
        # The agent gets a name before the client gets its addresses, and connects to them.
        for message in (*self._resolver.asking.take_output(), *self._resolver.outside.take_messages()):
            self._to_agent(message)
        for output in self._resolver.take_output():
            match output:
                case Open():
                    self._open(output)
                case Close(attempt):
                    self._close(attempt)
                case Reply(token, data):
                    self._reply(token, data)
        for asked in self._resolver.first.take_output():
            self.ask_docker(asked)
        due = self._resolver.next_deadline()
        if due < self._due:
            self._cancel_timer()
            self._due = due
            self._timer = asyncio.get_running_loop().call_later(max(0.0, due - monotonic()), self.tick)

    def end(self) -> None:
        """Abandon all queries in progress."""
        self._cancel_timer()
        for attempt in [*self._sockets, *self._tasks]:
            self._close(attempt)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    # -- upstream servers

    def _open(self, wanted: Open) -> None:
        """Send a query. `forwarding` gets the answer or the failure."""
        if wanted.by_tcp or self.from_elsewhere is not None:
            self._tasks[wanted.attempt] = asyncio.create_task(self._exchange(wanted))
            return
        try:
            opened = dns_client.connected(wanted.server)
        except OSError:
            self._report_failure_soon(wanted.attempt)
            return
        self._sockets[wanted.attempt] = opened
        asyncio.get_running_loop().add_reader(opened, self._take, wanted.attempt)
        try:
            opened.send(wanted.message)
        except OSError:
            self._report_failure_soon(wanted.attempt)

    def _close(self, attempt: int) -> None:
        """Close an attempt's socket: no answer is expected any more."""
        if (opened := self._sockets.pop(attempt, None)) is not None:
            asyncio.get_running_loop().remove_reader(opened)
            opened.close()
        if (task := self._tasks.pop(attempt, None)) is not None:
            task.cancel()

    def _report_failure_soon(self, attempt: int) -> None:
        # Later, because the caller of `open` has not finished yet.
        asyncio.get_running_loop().call_soon(self._report_failure, attempt)

    def _report_failure(self, attempt: int) -> None:
        self._forwarding.failed(attempt, monotonic())
        self._close(attempt)
        self.turn()

    def _take(self, attempt: int) -> None:
        try:
            data = self._sockets[attempt].recv(MAX_MESSAGE_BYTES)
        except BlockingIOError:
            return
        except OSError:
            # Such as a refusal: no server listens there.
            self._report_failure(attempt)
            return
        self._forwarding.received(attempt, data, monotonic())
        self.turn()

    async def _exchange(self, wanted: Open) -> None:
        data, exchange = None, self.from_elsewhere or dns_client.exchange
        try:
            async with asyncio.timeout(GIVEN_UP_AFTER_S):
                data = await exchange(wanted.server, wanted.message, by_tcp=wanted.by_tcp)
        except OSError:
            self._forwarding.failed(wanted.attempt, monotonic())
        self._tasks.pop(wanted.attempt, None)
        if data is not None:
            self._forwarding.received(wanted.attempt, data, monotonic())
            # Only one message is expected, so if it was not the answer, none will come.
            self._forwarding.failed(wanted.attempt, monotonic())
        self.turn()
