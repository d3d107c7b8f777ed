"""The resolver's connection to the agent: receives names and settings, and sends its own state
(features/dns/resolver/protocol.py).

Without an agent the resolver continues with the last names and settings. It ends on request, and when its
socket is removed or replaced by another process: then no agent could reach it any more.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from pathlib import Path
from time import monotonic

import structlog

from plait.features.dns.resolver.entries import EntryChange
from plait.features.dns.resolver.held_queries import Ask, LookupResult
from plait.features.dns.resolver.protocol import (
    Changes,
    Configure,
    End,
    Hello,
    Message,
    Reader,
    Report,
    encode,
)
from plait.features.dns.resolver.resolver import Resolver, Settings
from plait.tasks import wait_at_most
from plait.wire.errors import MalformedMessage

log = structlog.get_logger("plait.names")

REPORT_EVERY_S = 1.0
_READ_BYTES = 1 << 18


class AgentLink:
    """The server side of the agent's connection. `on_turn` is called after each message."""

    def __init__(self, resolver: Resolver, hello: Hello, on_turn: Callable[[], None]) -> None:
        self._resolver = resolver
        self._hello = hello
        self._on_turn = on_turn
        self._writer: asyncio.StreamWriter | None = None
        self._settings: Settings | None = None
        self._portions: list[EntryChange] | None = None
        self._silent: frozenset[str] = frozenset()
        self.ended = asyncio.Event()

    async def listen(self, bound: socket.socket, path: Path) -> None:
        """Serve the agent until the resolver has to end."""
        inode = path.stat().st_ino
        server = await asyncio.start_unix_server(self._serve, sock=bound)
        reported = Report()
        try:
            while not self.ended.is_set():
                await wait_at_most(self.ended, REPORT_EVERY_S)
                if not _is(path, inode):
                    log.warning("the resolver's socket is gone, so it ends", socket=str(path))
                    return
                reported = self._report(reported)
                self._log_silence()
        finally:
            server.close()
            self._disconnect()

    def send(self, ask: Ask) -> None:
        """Send the agent the questions that a query waits for; drop them if it does not read."""
        if self._writer is not None and self._writer.transport.get_write_buffer_size() < _READ_BYTES:
            self._writer.write(encode(ask))

    def _report(self, reported: Report) -> Report:
        report = self._now()
        if report != reported and self._writer is not None:
            self._writer.write(encode(report))
            return report
        return reported

    def _log_silence(self) -> None:
        """Log upstream servers that do not answer. They do not affect the host's health."""
        silent = frozenset(self._resolver.forwarding.silent)
        for server in sorted(silent - self._silent):
            log.warning("upstream server is silent, others are asked before it", server=server)
        for server in sorted(self._silent - silent):
            log.info("upstream server answers again, or is not asked any more", server=server)
        self._silent = silent

    def _now(self) -> Report:
        counts, busy = self._resolver.counts, self._resolver.limits.take_busy(monotonic())
        return Report(self._problem(), counts.answered, counts.forwarded, counts.dropped, busy)

    def _problem(self) -> str:
        if looping := self._resolver.forwarding.looping:
            return (
                f"queries to upstream server {min(looping)} loop back to this host's own resolver, so that "
                "server is not used: name another in dns_upstreams"
            )
        return ""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._disconnect()
        self._writer, self._portions = writer, None
        writer.write(encode(self._hello) + encode(self._now()))
        decoder = Reader()
        try:
            while data := await reader.read(_READ_BYTES):
                for message in decoder.feed(data):
                    if self._writer is writer:
                        self._apply(message)
                self._on_turn()
                await asyncio.sleep(0)
        except (OSError, asyncio.CancelledError):
            pass  # The agent has disconnected, or this process is exiting.
        except MalformedMessage as error:
            log.warning("malformed message from the agent, closing the connection", reason=str(error))
        finally:
            if self._writer is writer:
                self._disconnect()
            writer.transport.abort()

    def _apply(self, message: Message) -> None:
        match message:
            case Configure(settings):
                self._settings, self._portions = settings, []
            case Changes(entries, is_complete) if self._portions is not None:
                self._portions += entries
                if is_complete:
                    assert self._settings is not None
                    self._resolver.configure(self._settings, monotonic())
                    self._resolver.replace(self._portions)
                    self._portions = None
                    self._resolver.asking.is_connected = True
                    log.info("names are known", entries=len(self._resolver.index))
            case Changes(entries):
                self._resolver.apply(list(entries))
            case LookupResult():
                self._resolver.answered(message, monotonic())
            case End():
                self.ended.set()

    def _disconnect(self) -> None:
        """Close the present connection: the latest one replaces it."""
        self._resolver.asking.is_connected = False
        if self._writer is not None:
            self._writer.transport.abort()
            self._writer = None


def _is(path: Path, inode: int) -> bool:
    try:
        return os.stat(path).st_ino == inode
    except FileNotFoundError:
        return False
    except OSError:
        return True  # The socket may exist, but this process has no permission to check.
