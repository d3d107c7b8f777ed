"""A controller asks a host's own DNS servers through its relay, and knows a relay of 0.5.0."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from plait.controller.docker import outside_names
from plait.controller.docker.channel import MAX_OPEN_CALLS, Channel, Handlers
from plait.controller.docker.outside_names import RelayedDns, relays_handlers
from plait.controller.listener import HostConnections
from plait.wire.resolv_conf import ServerOptions

STUB = "127.0.0.53"


@pytest.fixture(autouse=True)
def servers(monkeypatch) -> list[str]:
    """The host's servers. They echo each query, except an empty one."""

    async def exchange(server: str, message: bytes, *, by_tcp: bool) -> bytes:
        return message or await asyncio.Future()

    listed = [STUB]
    monkeypatch.setattr(outside_names, "_READS_EVERY_S", 0.01)
    monkeypatch.setattr(
        outside_names.docker_dns, "servers_of_host", lambda **_: (tuple(listed), ServerOptions())
    )
    monkeypatch.setattr(outside_names.dns_client, "exchange", exchange)
    return listed


@asynccontextmanager
async def relayed(handlers: Handlers) -> AsyncIterator[tuple[RelayedDns, asyncio.Queue]]:
    line, reports = HostConnections("h1", ""), asyncio.Queue()
    line.relay, relay = [Channel(*await asyncio.open_connection(sock=each)) for each in socket.socketpair()]
    relay.handlers, dns = handlers, RelayedDns(line)
    dns.on_servers = reports.put_nowait
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        tasks = [group.create_task(each.run()) for each in (line.relay, relay, dns)]
        yield dns, reports
        assert not relay.ended.is_set()
        for task in tasks:
            task.cancel()


async def test_the_relay_reports_its_servers_and_asks_no_other(servers: list[str]) -> None:
    async with relayed(relays_handlers()) as (dns, reports):
        assert await dns.exchange(STUB, b"query", by_tcp=False) == b"query"
        assert (await reports.get())[0] == (STUB,)
        servers[0] = "192.0.2.53"
        assert (await reports.get())[0] == ("192.0.2.53",)
        with pytest.raises(OSError, match="is no DNS server of this host"):
            await dns.exchange(STUB, b"query", by_tcp=False)


async def test_abandoned_queries_do_not_end_the_relays_connection() -> None:
    async with relayed(relays_handlers()) as (dns, reports):
        await reports.get()
        for _ in range(3):
            queries = [
                asyncio.create_task(dns.exchange(STUB, b"", by_tcp=False)) for _ in range(MAX_OPEN_CALLS)
            ]
            for _ in range(20):
                await asyncio.sleep(0)
            for query in queries:
                query.cancel()


async def test_a_relay_of_the_last_release_reports_no_servers() -> None:
    async with relayed({}) as (_, reports):
        assert await reports.get() is None
