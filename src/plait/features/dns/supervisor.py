"""Keep one resolver running on this host, with this version, the current namespace and all names.

no resolver answers        --> start one
one with deleted libraries --> it runs its program again, with the same sockets
one of another version     --> end it, start one
one of this version        --> send it all entries, then the changes
one that stays silent      --> report it; the watchdog kills it if it hangs
the agent ends             --> the resolver goes on; the next agent finds it
"""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog

from plait import __version__
from plait.agent.engine import Engine
from plait.agent.faults import STARTING
from plait.agent.part import CachePart, Task
from plait.features.dns.feed import EntryFeed
from plait.features.dns.hooks import NameHooks
from plait.features.dns.interception import Interception
from plait.features.dns.launcher import NoResolver, ResolverLauncher, end_process
from plait.features.dns.paths import handover_socket_of
from plait.features.dns.resolver.held_queries import Ask, LookupResult
from plait.features.dns.resolver.outside_answers import NameEvent, OpenAddresses
from plait.features.dns.resolver.protocol import (
    FORMAT,
    Changes,
    Configure,
    End,
    Hello,
    Message,
    Ping,
    Reader,
    Report,
    Watch,
    encode,
    whole,
)
from plait.features.dns.resolver.resolver import Settings
from plait.model.health.fault_kinds import DNS_CROWDED
from plait.net.devices import namespaces
from plait.net.processes.watchdog import Helper, Watchdog
from plait.runtime.retry import Retry
from plait.runtime.tasks import next_tick, until_one_ends, wait_at_most
from plait.wire.errors import MalformedMessage

log = structlog.get_logger("plait.names")

COMPONENT = "names"
ANSWERS_WITHIN_S = 5.0
_READ_BYTES = 1 << 16
_CHECK_EVERY_S = 5.0
"""Whether the namespace is still the one in which the resolver listens."""
_SILENT = "the running resolver does not answer"


class ResolverSupervisor(CachePart):
    """Starts and feeds the resolver. `report` is the resolver's last one.

    `ask` returns when the view has the endpoints that the resolver asks for, or False. `on_queries` gets the
    rates of its busy clients. `log_options`: its log's level and format.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        namespace: str,
        socket: Path,
        settings: Callable[[], Settings],
        log_options: tuple[str, ...],
        ask: Callable[[Ask], Awaitable[bool]] | None = None,
        hooks: NameHooks | None = None,
    ) -> None:
        self._engine = engine
        self._namespace = namespace
        self._socket = socket
        self._settings = settings
        command = [sys.executable, "-m", "plait.features.dns", namespace, str(socket), *log_options]
        self._launcher = ResolverLauncher(socket, command)
        self._ask = ask
        self._asked: asyncio.Queue[Ask | OpenAddresses] = asyncio.Queue()
        self._wake = asyncio.Event()
        self._hooks = hooks or NameHooks()
        self._hooks.on_watch = self._wake.set
        self._entries = EntryFeed(engine, self._wake.set)
        self._interception = Interception(engine, handover_socket_of(socket))
        helper = Helper("the resolver", self._ping, self._launcher.process)
        watchdog = Watchdog(lambda: [helper], partial(engine.faults.set, "resolver hangs"))
        self.subparts = self._interception, Task(watchdog.run)
        self._writer: asyncio.StreamWriter | None = None
        """The connection to a resolver that has got all entries."""
        self._has_spoken = asyncio.Event()
        self.report = Report()
        self.on_queries: Callable[[Mapping[int, int]], None] = lambda queries_per_s: None
        self._engine.faults.set_state(COMPONENT, STARTING)

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        await self._launcher.renew()
        self._entries.mark_all_stale()
        async for retry in Retry():
            try:
                reader, writer = await self._connect()
            except (NoResolver, OSError) as error:
                self._engine.faults.set_state(COMPONENT, f"no resolver: {error}")
            else:
                try:
                    await self._feed(reader, writer, retry)
                except (NoResolver, OSError, MalformedMessage) as error:
                    log.warning(
                        "connection to the resolver was lost, reconnecting or starting a new one",
                        reason=str(error),
                    )
                    self._engine.faults.set_state(COMPONENT, f"no resolver: {error}")
                finally:
                    self._writer = None
                    writer.transport.abort()
            self._launcher.reap()

    async def catch_up(self) -> None:
        if self._writer is not None:
            with suppress(OSError):  # `_receive` notices it, too.
                await self._send_stale(self._writer)

    async def _ping(self) -> None:
        """Return at the resolver's next message. It serves one connection, so this can't open its own."""
        self._has_spoken.clear()
        if not self._engine.gate.is_open:
            return
        for _ in range(int(ANSWERS_WITHIN_S)):  # One timeout would blame it for a pause of the agent.
            if self._writer is not None:
                self._writer.write(encode(Ping()))
            await wait_at_most(self._has_spoken, 1)
            if self._has_spoken.is_set():
                return
        if self._writer is not None:
            self._engine.faults.set_state(COMPONENT, f"no resolver: {_SILENT}")
        await self._has_spoken.wait()

    # -- a resolver

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the running resolver, else to a new one. Raises NoResolver, OSError."""
        with suppress(FileNotFoundError, ConnectionRefusedError):
            return await asyncio.open_unix_connection(self._socket)
        if not namespaces.exists(self._namespace):
            raise NoResolver(f"network namespace {self._namespace} is missing")
        return await self._launcher.connect()

    async def _feed(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, retry: Retry) -> None:
        """Send all entries, then the changes, until the connection is lost.

        Raises NoResolver, OSError, MalformedMessage.
        """
        decoder, self._asked = Reader(), asyncio.Queue()
        hello = await _hello(reader, decoder)
        self._has_spoken.set()
        if (reason := self._mismatch(hello)) is not None:
            log.info("running resolver does not match this agent, replacing it", reason=reason)
            writer.write(encode(End()))
            with suppress(TimeoutError):
                async with asyncio.timeout(ANSWERS_WITHIN_S):
                    await reader.read()
            raise NoResolver(reason)
        settings = self._settings()
        writer.write(encode(Configure(settings)))
        await until_one_ends(
            self._serve(reader, writer, decoder, retry), self._check(writer, hello, settings)
        )

    async def _serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, decoder: Reader, retry: Retry
    ) -> None:
        while self._entries.is_stale:
            self._entries.changes()
            self._has_spoken.set()  # The resolver waits for the agent, and is not to be killed for that.
            await asyncio.sleep(0)
        for portion in whole(self._entries.everything()):
            writer.write(encode(portion))
            await writer.drain()
            self._has_spoken.set()
        retry.succeeded()
        self._writer = writer
        self._engine.faults.set_state(COMPONENT, "ok")
        await until_one_ends(
            self._send_changes(writer),
            self._receive(reader, decoder),
            self._answer_all(writer),
            self._interception.serve(),
        )

    def _mismatch(self, hello: Hello) -> str | None:
        if (hello.version, hello.format) != (__version__, FORMAT):
            return f"the running resolver has version {hello.version}, build {hello.format}"
        # A namespace whose name was deleted exists as long as a process is in it.
        if self._inode() not in (None, hello.namespace):
            return "the running resolver listens in a deleted namespace"
        return None

    def _inode(self) -> int | None:
        try:
            return os.stat(namespaces.NAMED / self._namespace).st_ino
        except OSError:
            return None

    async def _send_changes(self, writer: asyncio.StreamWriter) -> None:
        is_watched = False
        while True:
            await self._engine.switch_idle()
            self._wake.clear()
            if is_watched != (is_watched := self._hooks.is_watched):
                writer.write(encode(Watch(is_watched)))
            await self._send_stale(writer)
            await self._wake.wait()

    async def _check(self, writer: asyncio.StreamWriter, hello: Hello, settings: Settings) -> None:
        """Raise NoResolver once the resolver is outdated."""
        while True:
            await next_tick(_CHECK_EVERY_S)
            if (reason := self._mismatch(hello)) is not None:
                # Its sockets would keep the namespace and its veth half alive.
                writer.write(encode(End()))
                # The resolver ends the connection, which `_receive` notices before this is over.
                await asyncio.sleep(ANSWERS_WITHIN_S)
                raise NoResolver(reason)
            if self._settings() != settings:
                raise NoResolver("the options of this host changed: the resolver gets all of them again")

    async def _send_stale(self, writer: asyncio.StreamWriter) -> None:
        while self._entries.is_stale:
            if changes := self._entries.changes():
                writer.write(encode(Changes(tuple(changes))))
                await writer.drain()
            await asyncio.sleep(0)

    async def _answer_all(self, writer: asyncio.StreamWriter) -> None:
        async def answer(ask: Ask) -> None:
            is_whole = self._ask is not None and await self._ask(ask)
            with suppress(OSError):  # `_receive` notices it, too.
                await self._send_stale(writer)
                writer.write(encode(LookupResult(ask.number, is_whole)))

        async def open_addresses(request: OpenAddresses) -> None:
            if (result := await self._hooks.open(request)) is not None:
                writer.write(encode(result))

        async with asyncio.TaskGroup() as tasks:
            while True:
                asked = await self._asked.get()
                work = answer(asked) if isinstance(asked, Ask) else open_addresses(asked)
                tasks.create_task(work, name="question of the resolver")

    async def _receive(self, reader: asyncio.StreamReader, decoder: Reader) -> None:
        while data := await reader.read(_READ_BYTES):
            if not self._has_spoken.is_set():
                self._engine.faults.set_state(COMPONENT, self.report.problem or "ok")
                self._has_spoken.set()
            for message in decoder.feed(data):
                self._note(message)
        raise NoResolver("it closed the connection")

    def _note(self, message: Message) -> None:
        if isinstance(message, Report):
            self.report = message
            self._engine.faults.set("DNS queue", *([DNS_CROWDED()] if message.is_crowded else []))
            self.on_queries(dict(message.busy))
            self._engine.faults.set_state(COMPONENT, message.problem or "ok")
        elif isinstance(message, Ask | OpenAddresses):
            self._asked.put_nowait(message)
        elif isinstance(message, NameEvent):
            self._hooks.notify(message)


async def end_resolver(socket: Path) -> None:
    """End the resolver, if one runs, because the host shuts down or names are turned off."""
    with suppress(OSError, TimeoutError):
        async with asyncio.timeout(ANSWERS_WITHIN_S):
            reader, writer = await asyncio.open_unix_connection(socket)
            writer.write(encode(End()))
            # Read to the end first: closing a socket with unread data discards what was sent (unix(7)).
            await reader.read()
            writer.transport.abort()
    await end_process(socket)


async def _hello(reader: asyncio.StreamReader, decoder: Reader) -> Hello:
    try:
        async with asyncio.timeout(ANSWERS_WITHIN_S):
            while data := await reader.read(_READ_BYTES):
                for message in decoder.feed(data):
                    if isinstance(message, Hello):
                        return message
    except TimeoutError:
        raise NoResolver(_SILENT) from None
    raise NoResolver("it closed the connection")
