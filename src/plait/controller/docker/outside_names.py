"""Outside names of a host without an agent: its controller chooses the server, and its relay asks it.

Rule 1: only the host knows its servers, and may be alone in reaching them, as with a stub on loopback.
Rule 2: the relay asks no other server, so a controller gets no further access to the host's networks.
"""

import asyncio
from typing import cast

from plait.agent.remote_dns import RemoteDns, Servers
from plait.controller.docker.channel import MAX_OPEN_CALLS, Handlers, is_unknown_call
from plait.controller.listener import HostConnections
from plait.net.host_uplink import docker_dns
from plait.net.transport import dns_client
from plait.runtime.retry import Retry
from plait.runtime.tasks import next_tick

_READS_EVERY_S = 5.0
_ANSWERS_WITHIN_S = 4.0


def relays_handlers() -> Handlers:
    """Return the relay's calls for one controller."""
    allowed: tuple[str, ...] = ()

    async def dns_servers(known: Servers | None) -> Servers:
        # The caller names what it knows, because the call of a driver that has ended stays open here.
        nonlocal allowed
        while (present := docker_dns.servers_of_host(has_docker=True)) == known:
            await next_tick(_READS_EVERY_S)
        allowed = present[0]
        return present

    async def dns_exchange(server: str, message: bytes, by_tcp: bool) -> bytes:
        if server not in allowed:
            raise PermissionError(f"{server[:60]!r} is no DNS server of this host")
        async with asyncio.timeout(_ANSWERS_WITHIN_S):
            return await dns_client.exchange(server, message, by_tcp=by_tcp)

    return {each.__name__: each for each in (dns_servers, dns_exchange)}


class RelayedDns(RemoteDns):
    """The controller's side, for the host on `line`. Queries wait for a relay that restarts."""

    def __init__(self, line: HostConnections) -> None:
        self.on_servers = lambda servers: None
        self._line = line
        self._is_ready = asyncio.Event()
        self._open_calls = asyncio.Semaphore(MAX_OPEN_CALLS // 2)

    async def run(self) -> None:
        """Run for ever."""
        async for retry in Retry():
            relay, known = await self._line.next_relay(), None
            try:
                while True:
                    known = await relay.call("dns_servers", known, returns=cast(type[Servers], Servers))
                    self.on_servers(known)
                    self._is_ready.set()
                    retry.succeeded()
            except OSError as error:
                self._is_ready.clear()
                if is_unknown_call(error):
                    self.on_servers(None)
                    await relay.ended.wait()
                    retry.succeeded()

    async def exchange(self, server: str, message: bytes, *, by_tcp: bool) -> bytes:
        def end(call: asyncio.Task[bytes]) -> None:
            self._open_calls.release()
            if not call.cancelled():
                call.exception()  # Otherwise asyncio logs it, if the caller was cancelled.

        await self._is_ready.wait()
        relay = self._line.need_relay()
        # A cancelled call stays open at the relay, which closes the connection if it has too many.
        await self._open_calls.acquire()
        calling = asyncio.create_task(relay.call("dns_exchange", server, message, by_tcp, returns=bytes))
        calling.add_done_callback(end)
        return await asyncio.shield(calling)
