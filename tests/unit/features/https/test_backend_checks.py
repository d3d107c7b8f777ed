"""A proxy's checks of a backend on loopback."""

import asyncio
import ssl
from itertools import chain, repeat

import pytest
from tests.support.certificates import own_certificate

from plait.features.https.model import BackendProtocol
from plait.features.https.proxy import answers, checks
from plait.features.https.proxy.caddy_config import Target
from plait.features.https.proxy.sites import Probe
from plait.net.devices import namespaces

NAME = "shop.example.com"
GOOD, ERROR = b"HTTP/1.1 200 OK\r\n\r\n", b"HTTP/1.1 502 Bad Gateway\r\n\r\n"


@pytest.mark.parametrize(("later", "failing"), [(ERROR, (NAME,)), (GOOD, ()), (b"", ())])
async def test_a_tls_backend_fails_by_errors_after_a_good_answer(monkeypatch, tmp_path, later, failing):
    monkeypatch.setattr(namespaces, "inside", lambda _, call: call())
    monkeypatch.setattr(checks, "WORKING_S", 0)
    monkeypatch.setattr(answers, "LASTS_S", 0)
    replies, requests, is_done = chain([GOOD], repeat(later)), [], asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.read(4096))
        writer.write(next(replies))
        writer.close()
        if len(requests) > answers.ERRORS_AGAINST_CHECK + 1:
            is_done.set()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*own_certificate(tmp_path, NAME))
    async with await asyncio.start_server(serve, "127.0.0.1", ssl=context) as server:
        checker = checks.BackendChecks("proxy", lambda: None)
        checker.want({NAME: Probe(Target(*server.sockets[0].getsockname()), 443, BackendProtocol.HTTPS)})
        running = asyncio.create_task(checker.run())
        await asyncio.wait_for(is_done.wait(), 60)
        running.cancel()
    assert requests[0].startswith(f"HEAD / HTTP/1.1\r\nHost: {NAME}\r\n".encode())
    assert (checker.results, checker.answers.failing) == ({NAME: None}, failing)


@pytest.mark.parametrize(("reply", "code"), [(ERROR, None), (b"SSH-2.0\r\n", "site-backend-no-http")])
async def test_a_plain_backend_passes_with_any_status(monkeypatch, reply: bytes, code: str | None) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(4096)
        writer.write(reply)
        writer.close()

    monkeypatch.setattr(namespaces, "inside", lambda _, call: call())
    monkeypatch.setattr(checks, "CHECK_PORTS", [0])
    monkeypatch.setattr(checks, "DOUBTFUL_S", 0)
    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        checker = checks.BackendChecks("proxy", (changed := asyncio.Event()).set)
        checker.want({NAME: Probe(Target(*server.sockets[0].getsockname()), 80, BackendProtocol.HTTP)})
        running = asyncio.create_task(checker.run())
        await asyncio.wait_for(changed.wait(), 60)
        running.cancel()
    assert [fault and fault.kind.code for fault in checker.results.values()] == [code]
