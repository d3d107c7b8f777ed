"""The port of metrics: who is answered, and which addresses an operator may write."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from tests.support.ports import free_port

from plait.agent.options.config import load
from plait.agent.options.option import ConfigError
from plait.features.metrics import catalogue
from plait.features.metrics.agent import MetricsServer
from plait.features.metrics.exposition import Sample
from plait.store.api import StoreUnavailable

TOKEN = "0123456789abcdef"


async def flows() -> list[Sample]:
    return [catalogue.FLOWS(7)]


async def without_store() -> list[Sample]:
    raise StoreUnavailable("etcd://root:secret@10.0.0.1 is away")


@asynccontextmanager
async def serving(port: int) -> AsyncIterator[asyncio.Queue[str]]:
    states = asyncio.Queue[str]()
    pages = {"/metrics": flows, "/metrics/cluster": without_store}
    server = MetricsServer(("127.0.0.1", port), pages, token=TOKEN, on_state=states.put_nowait)
    task = asyncio.create_task(server.run())
    try:
        yield states
    finally:
        task.cancel()
        await asyncio.wait([task])


async def answer(port: int, line: str, authorization: str = f"Bearer {TOKEN}") -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"{line} HTTP/1.1\r\nHost: h1\r\nAuthorization: {authorization}\r\n\r\n".encode())
    try:
        return await reader.read()
    finally:
        writer.close()


async def test_a_taken_port_is_named_and_served_once_it_is_free() -> None:
    port = free_port()
    taken = socket.create_server(("127.0.0.1", port))
    async with serving(port) as states:
        assert f"port {port} of 127.0.0.1 can't be opened (Address already in use)" in await states.get()
        taken.close()
        while await states.get() != "ok":
            pass
        assert (await answer(port, "GET /metrics")).endswith(b"\nplait_flows 7\n")
        assert (await answer(port, "HEAD /metrics/?x")).endswith(b"\r\n\r\n")
        assert await answer(port, "\0") == b""
        refused = [
            await answer(port, "GET /metrics", "Bearer 0123456789abcdeé"),
            await answer(port, "GET /metrics", f"Basic {TOKEN}"),
            await answer(port, "GET /"),
            await answer(port, "POST /metrics"),
            await answer(port, "GET /metrics/cluster"),
        ]
    assert [int(each.split()[1]) for each in refused] == [401, 401, 404, 405, 503]
    assert not any(b"plait_flows" in each or b"secret" in each for each in refused)


@pytest.mark.parametrize(
    ("written", "address"),
    [
        ("127.0.0.1:9000", ("127.0.0.1", 9000)),
        ("localhost", ("127.0.0.1", 9794)),
        (":9000", ("0.0.0.0", 9000)),
        ("[::]:9000", ("::", 9000)),
        ("http://10.0.0.1:9000/metrics", ("10.0.0.1", 9000)),
    ],
)
def test_ordinary_spellings_of_the_address_are_accepted(written: str, address: tuple[str, int]) -> None:
    assert (
        load({"metrics_listen": written, "metrics_token": TOKEN}, environment={}).metrics_address == address
    )


@pytest.mark.parametrize(
    ("written", "token", "way_out"),
    [
        *((each, TOKEN, "write it like") for each in ("9000", "h1:9000", "[::1", ":0", ":70000", ":9000/x")),
        ("0.0.0.0:9000", None, "set metrics_token"),
        ("0.0.0.0:9000", "short", "openssl rand"),
    ],
)
def test_a_wrong_or_open_address_is_refused(written: str, token: str | None, way_out: str) -> None:
    with pytest.raises(ConfigError, match=way_out):
        load({"metrics_listen": written, "metrics_token": token}, environment={})
