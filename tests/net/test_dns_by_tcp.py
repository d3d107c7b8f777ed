"""A container's DNS by TCP at its limits, with the real redirect, in a namespace of its own."""

import asyncio
import ctypes
import random
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from time import monotonic

import dns.message
import pytest
from dns.rcode import NOERROR, SERVFAIL

from plait.features.dns import docker_relay, sandbox_servers
from plait.features.dns.outputs import Outputs
from plait.features.dns.resolver.entries import SANDBOX, EntryChange, Sandbox
from plait.features.dns.resolver.resolver import Resolver
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.servers import reply
from plait.model.engines.container_dns import JoinedNetwork, Upstream
from plait.net.containers.dns_redirect import DOCKER, redirect
from plait.net.devices.namespaces import CLONE_NEWNET

LIMIT = 10
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def receive(reader: asyncio.StreamReader) -> dns.message.Message:
    return dns.message.from_wire(await reader.readexactly(int.from_bytes(await reader.readexactly(2))))


async def ask(stream: Stream) -> int:
    stream[1].write(dns.message.make_query("example.com", "A").to_wire(prepend_length=True))
    return (await receive(stream[0])).rcode()


@asynccontextmanager
async def sandbox(clients: int, may_answer: asyncio.Event) -> AsyncIterator[tuple[Resolver, list[Stream]]]:
    async def as_docker(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            query = await receive(reader)
            await may_answer.wait()
            writer.write(dns.message.make_response(query).to_wire(prepend_length=True))

    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
    resolver = Resolver(random.Random(0).getrandbits)
    resolver.replace([EntryChange(SANDBOX, "sandbox", Sandbox(joined=(JoinedNetwork("id", "bridge"),)))])
    outputs = Outputs(resolver, reply, lambda _: None)
    servers = sandbox_servers.SandboxServers(resolver.first, outputs.turn)
    outputs.ask_docker = servers.ask_docker
    servers.add(Origin("sandbox", Upstream.DAEMON), [opened.detach() for opened in redirect()])
    async with AsyncExitStack() as stack, asyncio.timeout(60):
        stack.callback(servers._servers["sandbox"].close)
        stack.enter_context(closing(await asyncio.start_server(as_docker, *DOCKER)))
        streams = [await asyncio.open_connection(*DOCKER) for _ in range(clients)]
        for _, writer in streams:
            stack.callback(writer.close)
        yield resolver, streams


def in_own_thread(work) -> None:
    with ThreadPoolExecutor() as pool:
        pool.submit(asyncio.run, work).result()


@pytest.mark.parametrize(("clients", "warns"), [(7, False), (8, True), (LIMIT + 2, True)])
def test_accepted_clients_reach_docker_however_many_follow(monkeypatch, clients: int, warns: bool) -> None:
    async def work() -> None:
        (may_answer := asyncio.Event()).set()
        async with sandbox(clients, may_answer) as (resolver, streams):
            assert set(await asyncio.gather(*map(ask, streams[:LIMIT]))) == {NOERROR}
            assert not any([await reader.read() for reader, _ in streams[LIMIT:]])
            assert resolver.is_crowded(monotonic()) == warns

    monkeypatch.setattr(sandbox_servers, "MAX_CONNECTIONS", LIMIT)
    in_own_thread(work())


def test_only_the_query_beyond_the_relay_s_limit_fails(monkeypatch) -> None:
    async def work() -> None:
        async with sandbox(LIMIT + 1, may_answer := asyncio.Event()) as (resolver, streams):
            answers = asyncio.as_completed([*map(ask, streams)])
            assert await next(answers) == SERVFAIL
            assert resolver.is_crowded(monotonic())
            may_answer.set()
            assert [await answer for answer in answers] == [NOERROR] * LIMIT

    monkeypatch.setattr(docker_relay, "MAX_BY_TCP", LIMIT)
    in_own_thread(work())


def test_the_relay_s_own_connection_never_shares_a_client_s_address_and_port() -> None:
    """The tracker would change the port of the later one, and the relay would wait for it in vain."""

    async def work() -> None:
        (may_answer := asyncio.Event()).set()
        async with sandbox(1, may_answer) as (_, (stream,)):
            port = stream[1].get_extra_info("sockname")[1]
            # Two ports, because `connect` prefers those with the parity of the first one.
            Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"{port} {port + 1}")
            assert await ask(stream) == NOERROR

    in_own_thread(work())
