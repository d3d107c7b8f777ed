"""The connections that hosts open to this controller, whether it drives them or not.

Rule 1: a connection belongs to the host that its certificate names, and only while the store has that very
certificate for the host. Nothing that a caller sends is read before that is checked.
Rule 2: a host's new connection replaces its former one, which a reboot may have left half open.
Rule 3: OpenFlow connections wait as secondaries, so that the switch sends them no packets.

TCP keepalive watches idle connections, because probes by both sides cost 1.5 % of a core for 50 idle
switches.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, cast

import structlog

from plait.controller.certificates import caller_of
from plait.controller.docker.channel import PROTOCOL, Channel
from plait.model.cluster.pool import AgentlessHost
from plait.model.messages import socket_text
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.net.ovs.ovsdb import OvsdbConnection
from plait.net.transport.stream import cut, hand_over, notice_silence

log = structlog.get_logger("plait.controller")

PROBE_S = 60.0
"""For a daemon that hangs. The kernel notices a host that is gone sooner, without waking this process."""
_HANDSHAKE_S = 10.0
_BACKLOG = 1024
"""All hosts call at once when a controller starts."""


@dataclass(slots=True)
class HostConnections:
    """The present connections of one host, which has shown `certificate`."""

    host: str
    certificate: str
    database: OvsdbConnection | None = None
    bridge: OpenFlowConnection | None = None
    relay: Channel | None = None
    relay_calls: asyncio.Event = field(default_factory=asyncio.Event)

    def need_relay(self) -> Channel:
        """Return the last connection of Docker's relay. Raises ConnectionError if there has been none."""
        if self.relay is None:
            raise ConnectionError(f"Docker's relay on host {self.host!r} is not connected")
        return self.relay

    async def next_relay(self) -> Channel:
        """Return the connection of Docker's relay, as soon as there is an open one."""
        while self.relay is None or self.relay.ended.is_set():
            self.relay_calls.clear()
            await self.relay_calls.wait()
        return self.relay


Serve = Callable[[HostConnections, asyncio.Transport, str], Coroutine[Any, Any, None]]
"""Serves a connection of a line, from the peer with this address, until it ends."""


class HostListener:
    """The listener for hosts' connections. `on_change` is called when connections open or close."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self.lines: dict[str, HostConnections] = {}
        self._on_change = on_change
        self._calls: dict[asyncio.Task[None], tuple[HostConnections, Serve]] = {}
        self._refused: set[str] = set()

    def admit(self, hosts: Mapping[str, AgentlessHost]) -> None:
        """Accept connections of these hosts from now on, and close all others."""
        self.lines = {name: self._line_of(name, host.certificate) for name, host in hosts.items()}
        for call, (line, _) in self._calls.items():
            if self.lines.get(line.host) is not line:
                call.cancel()

    def callers(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the hosts that are connected by both protocols, and those by OVSDB alone."""
        called = sorted((name, line.bridge is not None) for name, line in self.lines.items() if line.database)
        return tuple(name for name, both in called if both), tuple(name for name, both in called if not both)

    @asynccontextmanager
    async def listening(
        self, address: str, context: ssl.SSLContext, *, openflow_port: int, ovsdb_port: int
    ) -> AsyncIterator[None]:
        """Accept connections inside the block. Raises OSError on entering."""
        loop = asyncio.get_running_loop()
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._hang_up)
            for port, serve in ((openflow_port, self._serve_bridge), (ovsdb_port, self._serve_database)):
                server = await loop.create_server(
                    lambda serve=serve: _Handshake(self._answer, serve),  # type: ignore[misc]
                    address,
                    port,
                    ssl=context,
                    ssl_handshake_timeout=_HANDSHAKE_S,
                    backlog=_BACKLOG,
                )
                stack.callback(server.close)
            yield

    def _line_of(self, host: str, certificate: str) -> HostConnections:
        line = self.lines.get(host)
        return (
            line
            if line is not None and line.certificate == certificate
            else HostConnections(host, certificate)
        )

    def _answer(self, transport: asyncio.Transport, serve: Serve) -> None:
        tls = transport.get_extra_info("ssl_object")
        host, certificate = caller_of(tls)
        peer = socket_text(*transport.get_extra_info("peername")[:2])
        line = self.lines.get(host)
        if line is None or line.certificate != certificate:
            if certificate not in self._refused:
                self._refused.add(certificate)
                way_out = "create a new certificate with 'plait host add'"
                log.warning("call refused, its certificate is revoked", host=host, at=peer, way_out=way_out)
            transport.abort()
            return

        def ended(call: asyncio.Task[None]) -> None:
            del self._calls[call]
            cut(transport)
            self._on_change()

        if tls.selected_alpn_protocol() == PROTOCOL:
            serve = self._serve_relay
        for former in [call for call, (of, by) in self._calls.items() if of is line and by == serve]:
            log.warning(
                "host has reconnected, or two machines have its key: closing the older connection",
                host=host,
                at=peer,
            )
            former.cancel()
        notice_silence(transport)
        transport.pause_reading()
        call = asyncio.create_task(serve(line, transport, f"ssl:{peer}"))
        self._calls[call] = line, serve
        call.add_done_callback(ended)

    async def _serve_database(self, line: HostConnections, transport: asyncio.Transport, peer: str) -> None:
        connection = line.database = OvsdbConnection.over(transport, peer, keepalive_s=PROBE_S)
        try:
            self._on_change()
            log.info("host has hung up", host=line.host, reason=await connection.wait_lost())
        finally:
            if line.database is connection:
                line.database = None

    async def _serve_bridge(self, line: HostConnections, transport: asyncio.Transport, peer: str) -> None:
        try:
            connection = await OpenFlowConnection.over(transport, peer, probe_s=PROBE_S)
            await connection.stand_by()
        except (SwitchUnavailable, SwitchRefused) as error:
            log.warning("OpenFlow connection from a host failed", host=line.host, reason=str(error))
            return
        line.bridge = connection
        try:
            self._on_change()
            await connection.wait_lost()
        finally:
            if line.bridge is connection:
                line.bridge = None

    async def _serve_relay(self, line: HostConnections, transport: asyncio.Transport, peer: str) -> None:
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        hand_over(transport, protocol)
        if transport.is_closing():
            return
        relay = Channel(reader, asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop()))
        line.relay = relay
        line.relay_calls.set()
        await relay.run()

    async def _hang_up(self) -> None:
        calls = list(self._calls)
        self.admit({})
        await asyncio.gather(*calls, return_exceptions=True)


class _Handshake(asyncio.Protocol):
    """The protocol of a connection from the end of its handshake until `serve` gives it another."""

    def __init__(self, answer: Callable[[asyncio.Transport, Serve], None], serve: Serve) -> None:
        self._answer = answer
        self._serve = serve

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._answer(cast(asyncio.Transport, transport), self._serve)
