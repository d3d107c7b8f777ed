"""The agent's end of forwarded connections.

    forward/<host>/ --> connect to the caller --> flows for the replies --> connect to the endpoint --> relay

Rule 1: a connection ends with its path, because the next endpoint may get the same alias.
Rule 2: a port that is an interface of the host itself (option host_networks) is refused.
"""

import asyncio
import os
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import structlog

from plait.agent.driver import Driver
from plait.agent.health.probing import open_socket
from plait.agent.part import CachePart, Part
from plait.agent.switch.host_services import HostServicesPlace
from plait.features.forward.answering import answer_requests, called_back
from plait.features.forward.flows import EndpointPath, endpoint_paths
from plait.features.forward.records import (
    FORWARDS,
    ForwardRequest,
    request_key,
)
from plait.features.forward.relay import READY, Broken, Channel, Relay, reset_on_close
from plait.features.forward.view import FORWARD_KEY, ForwardedPort
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Key
from plait.net.devices import links
from plait.runtime.tasks import until_one_ends
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.forward")

MAX_CONNECTIONS = 512
"""Forwarded connections of one host."""
STEP_TIMEOUT_S = 3.0
"""The time for the flows, and for a handshake in each IP version: together within `CALLBACK_TIMEOUT_S`."""
KEEP_FLOWS_S = 30.0
"""Flows outlast a connection by this time, so that a series of short connections changes no flow."""
_GONE = "was removed, moved or disabled: connect again"


def parts(driver: Driver) -> Iterator[Part]:
    """Yield the part that answers requests, if the host has a namespace for its own services."""
    if (place := driver.parts.find(HostServicesPlace)) is not None:
        yield Forwarding(driver, place)


class Forwarding(CachePart):
    """Follows this host's requests, and runs a task for each."""

    abilities = (FORWARDS,)

    def __init__(self, driver: Driver, place: HostServicesPlace) -> None:
        self._driver = driver
        self._engine = driver.engine
        self._place = place
        self._connections = 0
        self._uses = Counter[ForwardedPort]()
        self._view_changed = asyncio.Event()
        self._switch_changed = asyncio.Event()
        self._engine.on_dirty(lambda _: _wake(self._view_changed))

    async def run(self) -> None:
        """Run for ever."""
        await answer_requests(self._driver, request_key.prefix(self._engine.view.host), self._answer)

    def confirmed(self) -> None:
        _wake(self._switch_changed)

    def cache_flushed(self) -> None:
        _wake(self._switch_changed)

    async def _answer(self, id: str, record: bytes) -> None:
        """Carry out one request. Its caller reports every failure to the user."""
        self._connections += 1
        try:
            request = decode(ForwardRequest, record)
            async with called_back(self._driver, id, request) as channel:
                reason = await self._serve(request, channel)
            if not request.is_check:
                about = {"caller": request.caller, "port": request.port, "number": request.number}
                log.info("forwarded connection has ended", **about, end=reason or "closed")
        except (Invalid, Broken, OSError) as error:
            log.info("forward request is not answered", reason=str(error) or "the caller does not answer")
        except Exception:
            log.exception("forwarded connection failed, the agent goes on")
        finally:
            self._connections -= 1

    async def _serve(self, request: ForwardRequest, channel: Channel) -> str:
        """Connect to the endpoint and relay, or send the refusal. Return the reason of the end."""
        with ExitStack() as stack:
            try:
                port = await self._admit(request.port)
                if request.is_check:
                    await channel.send(READY)
                    return ""
                forwarded = ForwardedPort(port.id, request.number)
                stack.enter_context(self._flows_for(forwarded))
                await self._wait_for_flows(forwarded)
                connection, path = await self._connect(port, request.number)
                stack.enter_context(connection)
                await channel.send(READY)
            except Broken as error:
                return await channel.end(str(error))
            return await Relay(connection, f"port {port.name!r}", channel).run(self._guard(port, path))

    async def _admit(self, id: str) -> Port:
        """Return the port of a request. Raises Broken with the reason and the remedy."""
        host, port = self._engine.view.host, self._engine.view.get(Port, id)
        if self._connections > MAX_CONNECTIONS:
            raise Broken(f"host {host!r} has {MAX_CONNECTIONS} forwarded connections: close some")
        if port is None:
            raise Broken(f"the port {_GONE}")
        if port.mac in await to_its_end(links.macs):
            raise Broken(f"port {port.name!r} is host {host!r} itself: name a container or a VM")
        if not self._paths(port):
            raise Broken(
                f"port {port.name!r} is disabled, unplugged or without an address: "
                f"see 'plait port show {port.name}'"
            )
        return port

    @contextmanager
    def _flows_for(self, forwarded: ForwardedPort) -> Iterator[None]:
        def release() -> None:
            self._uses -= Counter([forwarded])
            if forwarded not in self._uses:
                self._engine.change([Change(ForwardedPort, forwarded.id, None)])

        if forwarded not in self._uses:
            self._engine.change([Change(ForwardedPort, forwarded.id, forwarded)])
        self._uses[forwarded] += 1
        try:
            yield
        finally:
            asyncio.get_running_loop().call_later(KEEP_FLOWS_S, release)

    async def _wait_for_flows(self, forwarded: ForwardedPort) -> None:
        """Wait for the switch, or the first reply would take the tenant's path. Raises Broken."""
        owners = Key(FORWARD_KEY, forwarded.id), Key("station", forwarded.port)
        with suppress(TimeoutError):
            async with asyncio.timeout(STEP_TIMEOUT_S):
                while not all(map(self._engine.has_flows_of, owners)) or self._driver.switch.is_cache_stale:
                    await self._switch_changed.wait()
        # The cache of a busy switch may be stale all the time, and TCP sends the handshake again.
        if not all(map(self._engine.has_flows_of, owners)):
            raise Broken(f"the switch of host {self._engine.view.host!r} takes no flows: see 'plait status'")

    async def _connect(self, port: Port, number: int) -> tuple[socket.socket, EndpointPath]:
        """Return a connection by the first IP version at which the endpoint accepts one. Raises Broken."""
        problems = []
        for path in self._paths(port):
            try:
                return await self._connect_by(port, path, number), path
            except OSError as error:
                reason, remedy = _explained(error, path)
                problems.append(f"accepts no connection at TCP port {number} ({reason}): {remedy}")
        raise Broken(f"port {port.name!r} {next(iter(problems), _GONE)}")

    async def _connect_by(self, port: Port, path: EndpointPath, number: int) -> socket.socket:
        """Raises OSError, or Broken if the path changes meanwhile."""
        with ExitStack() as stack:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                connection = await self._place.inside(partial(open_socket, path.source, socket.SOCK_STREAM))
                if connection is None:
                    raise Broken(f"host {self._engine.view.host!r} can't open a socket: see 'plait status'")
                reset_on_close(stack.enter_context(connection))
                connect = asyncio.get_running_loop().sock_connect(connection, (path.alias, number))
                await until_one_ends(connect, self._guard(port, path))
            stack.pop_all()
        return connection

    async def _guard(self, port: Port, path: EndpointPath) -> None:
        """Raise Broken when a path no longer leads to a port."""
        while path in self._paths(port):
            await self._view_changed.wait()
        raise Broken(f"port {port.name!r} {_GONE}")

    def _paths(self, port: Port) -> list[EndpointPath]:
        return endpoint_paths(Lens(self._engine.view), port.id)


def _explained(error: OSError, path: EndpointPath) -> tuple[str, str]:
    """Return the reason and the remedy for a handshake that has failed."""
    if not isinstance(error, TimeoutError):
        return os.strerror(error.errno or 0).lower(), "let its program listen there, at 0.0.0.0 or ::"
    remedy = f"let the endpoint's own firewall accept {path.source}"
    if path.source == LINK_LOCAL_V4:
        remedy = (
            f"give it a route to {path.source}, or its subnet an address by 'plait subnet set --resolver'"
        )
    return f"no answer within {STEP_TIMEOUT_S:g} s", remedy


def _wake(event: asyncio.Event) -> None:
    """Wake the tasks that wait now."""
    event.set()
    event.clear()
