"""A controller asks a host's own DNS servers through its relay, and knows a relay of 0.5.0."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import dns.message
import dns.rrset
import pytest
from tests.unit.features.dns.test_from_view import Feed, fed

from plait.agent.options.config import Config
from plait.agent.punts.dispatch import Punted
from plait.controller.docker import outside_names
from plait.controller.docker.channel import MAX_OPEN_CALLS, Channel, Handlers
from plait.controller.docker.outside_names import RelayedDns, relays_handlers
from plait.controller.listener import HostConnections
from plait.features.dns.agent import InProcessResolver
from plait.features.dns.hooks import NameHooks
from plait.model.view.records import Attachment
from plait.wire.datagram import Datagram, decode_datagram, encode_datagram
from plait.wire.resolv_conf import ServerOptions

__all__ = ["fed"]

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
    relay.handlers, remote = handlers, RelayedDns(line)
    remote.on_servers = reports.put_nowait
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        tasks = [group.create_task(each.run()) for each in (line.relay, relay, remote)]
        yield remote, reports
        assert not relay.ended.is_set()
        for task in tasks:
            task.cancel()


async def test_the_relay_reports_its_servers_and_asks_no_other(servers: list[str]) -> None:
    async with relayed(relays_handlers()) as (remote, reports):
        assert await remote.exchange(STUB, b"query", by_tcp=False) == b"query"
        assert (await reports.get())[0] == (STUB,)
        servers[0] = "192.0.2.53"
        assert (await reports.get())[0] == ("192.0.2.53",)
        with pytest.raises(OSError, match="is no DNS server of this host"):
            await remote.exchange(STUB, b"query", by_tcp=False)


async def test_the_open_call_of_a_former_driver_hides_no_change(servers: list[str]) -> None:
    dns_servers = relays_handlers()["dns_servers"]
    known = await dns_servers(None)
    calls = asyncio.gather(dns_servers(known), dns_servers(known))
    await asyncio.sleep(0)
    servers[0] = "192.0.2.53"
    assert [listed for listed, _ in await asyncio.wait_for(calls, 60)] == [("192.0.2.53",)] * 2


async def test_abandoned_queries_do_not_end_the_relays_connection() -> None:
    async with relayed(relays_handlers()) as (remote, reports):
        await reports.get()
        for _ in range(3):
            queries = [
                asyncio.create_task(remote.exchange(STUB, b"", by_tcp=False)) for _ in range(MAX_OPEN_CALLS)
            ]
            for _ in range(20):
                await asyncio.sleep(0)
            for query in queries:
                query.cancel()


async def test_a_relay_of_the_last_release_reports_no_servers() -> None:
    async with relayed({}) as (_, reports):
        assert await reports.get() is None


async def test_an_endpoints_query_is_answered_by_its_hosts_server(fed: Feed, monkeypatch) -> None:
    async def exchange(server: str, message: bytes, *, by_tcp: bool) -> bytes:
        response = dns.message.make_response(dns.message.from_wire(message))
        response.answer.append(dns.rrset.from_text(response.question[0].name, 5, "IN", "A", server))
        return response.to_wire()

    monkeypatch.setattr(outside_names.dns_client, "exchange", exchange)
    frames, config = asyncio.Queue(), Config(host="h1")
    switch = SimpleNamespace(put_out=lambda frame, actions: frames.put(frame))
    resolver = InProcessResolver(fed.engine, switch, config, None, NameHooks())
    (plugged,) = fed.engine.view.all(Attachment)
    query = dns.message.make_query("git.example.com", "A").to_wire()
    frame = encode_datagram(Datagram(bytes(6), bytes(6), bytes(4), bytes(4), 4000, 53, query))
    async with relayed(relays_handlers()) as (remote, _):
        resolver.use_servers(remote)
        running = asyncio.create_task(resolver.run())
        await remote.exchange(STUB, query, by_tcp=False)
        assert resolver.answer(Punted(plugged.ofport, 0, frame)) is None
        answer = dns.message.from_wire(decode_datagram(await frames.get()).payload)
        assert [record.address for record in answer.answer[0]] == [STUB]
        running.cancel()
