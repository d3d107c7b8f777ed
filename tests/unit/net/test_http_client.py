"""The HTTP client, with servers on loopback."""

import asyncio
import gzip
import socket
import ssl
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from tests.support.ports import free_port

from plait.net.http import http_client

EMPTY = b"HTTP/1.1 204 X\r\n\r\n"


class Server:
    """Sends `reply` to each request, and waits until the client closes the connection."""

    def __init__(self, reply: bytes) -> None:
        self.reply, self.port = reply, 0
        self.heads = asyncio.Queue[bytes]()
        self.is_left = asyncio.Event()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            self.heads.put_nowait(await reader.readuntil(b"\r\n\r\n"))
            writer.write(self.reply)
            await reader.read()
        writer.close()
        self.is_left.set()


@asynccontextmanager
async def serving(
    reply: bytes, address: str = "127.0.0.1", tls: ssl.SSLContext | None = None
) -> AsyncIterator[Server]:
    server = Server(reply)
    async with asyncio.timeout(60), await asyncio.start_server(server.serve, address, 0, ssl=tls) as listener:
        server.port = listener.sockets[0].getsockname()[1]
        yield server


async def get(url: str, addresses: Sequence[str] = ()) -> tuple[int, bytes]:
    async with http_client.request(
        "GET", urlsplit(url), target=b"/", headers={}, body=b"", addresses=addresses
    ) as response:
        return response.status, await response.body(2000)


async def test_a_request_ignores_proxies_and_netrc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "netrc").write_text("default login me password secret\n")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_port()}")
    async with serving(EMPTY) as server:
        assert await get(f"http://127.0.0.1:{server.port}") == (204, b"")
    expected = f"GET / HTTP/1.1\r\nHost: 127.0.0.1:{server.port}\r\nConnection: close\r\n\r\n"
    assert server.heads.get_nowait().decode() == expected


async def test_a_body_is_not_decompressed() -> None:
    body = gzip.compress(bytes(1 << 20))
    head = b"HTTP/1.1 200 X\r\nContent-Encoding: gzip\r\nContent-Length: %d\r\n\r\n" % len(body)
    async with serving(head + body) as server:
        assert await get(f"http://127.0.0.1:{server.port}") == (200, body)


async def test_a_long_body_ends_the_connection() -> None:
    async with serving(b"HTTP/1.1 200 X\r\n\r\n" + bytes(2001)) as server:
        with pytest.raises(http_client.InvalidResponse, match="more than 2000 bytes"):
            await get(f"http://127.0.0.1:{server.port}")
        await server.is_left.wait()


@pytest.mark.parametrize("reply", [b"", b"HTTP/1.1 200 X\r\n\r\nhalf"])
async def test_a_cancelled_request_ends_its_connection(reply: bytes) -> None:
    async with serving(reply) as server:
        request = asyncio.create_task(get(f"http://127.0.0.1:{server.port}"))
        await server.heads.get()
        request.cancel()
        with pytest.raises(asyncio.CancelledError):
            await request
        await server.is_left.wait()


async def test_the_next_address_is_tried_and_the_certificate_must_have_the_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=x -addext subjectAltName=DNS:nova.test"
    subprocess.run([*create.split(), "-keyout", "key", "-out", "crt"], cwd=tmp_path, check=True)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "crt"))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    async with serving(EMPTY, tls=tls) as server:
        assert await get(f"https://nova.test:{server.port}", ["127.0.0.2", "127.0.0.1"]) == (204, b"")
        assert b"Host: nova.test:" in server.heads.get_nowait()
        with pytest.raises(ssl.SSLCertVerificationError):
            await get(f"https://other.test:{server.port}", ["127.0.0.1"])


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_a_refused_connection_raises_the_error_of_the_socket(host: str) -> None:
    with pytest.raises(ConnectionRefusedError):
        await get(f"http://{host}:{free_port()}")


async def test_a_host_that_the_library_refuses_is_an_unknown_name() -> None:
    with pytest.raises(socket.gaierror):
        await get("http://127.0.0.256")
