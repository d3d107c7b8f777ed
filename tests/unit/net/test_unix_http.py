"""HTTP by unix sockets: real ones."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from plait.net.http.http_server import HttpResponse
from plait.net.http.unix_http import MAX_BODY_BYTES, HttpError, listen, serving, whole
from plait.net.transport.unix_socket import SocketUnusable


async def ask(path: Path, method: str, target: str) -> bytes:
    return await whole(listen(path, method, target), target)


async def _echo(path: str, body: bytes) -> HttpResponse:
    if path == "/missing":
        return HttpResponse(404, b"nobody knows it")
    return HttpResponse(200, path.encode() + b" " + body, "text/plain")


async def _send(socket: Path, *sent: bytes) -> bytes:
    """Send this, portion by portion, and return the whole reply."""
    reader, writer = await asyncio.open_unix_connection(socket)
    for each in sent:
        writer.write(each)
        await writer.drain()
    writer.write_eof()
    answer = await reader.read()
    writer.close()
    return answer


async def test_a_question_is_answered(tmp_path: Path) -> None:
    async with serving(tmp_path / "s", _echo):
        assert await ask(tmp_path / "s", "GET", "/here") == b"/here "


async def test_an_error_s_reason_reaches_whoever_asked(tmp_path: Path) -> None:
    async with serving(tmp_path / "s", _echo):
        with pytest.raises(HttpError, match="nobody knows it") as raised:
            await ask(tmp_path / "s", "GET", "/missing")
        assert raised.value.status == 404


@pytest.mark.parametrize("size", [1, 7, 1000])
async def test_requests_come_in_any_portions_and_one_after_the_other(tmp_path: Path, size: int) -> None:
    first = b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nab"
    second = (
        b"POST /b HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nc\r\n2\r\nde\r\n0\r\n\r\n"
    )
    both = first + second
    async with serving(tmp_path / "s", _echo):
        answer = await _send(tmp_path / "s", *(both[at : at + size] for at in range(0, len(both), size)))
    assert answer.count(b"200") == 2
    assert answer.index(b"/a ab") < answer.index(b"/b cde")


@pytest.mark.parametrize(
    "sent",
    [
        b"nonsense\r\n\r\n",
        b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
        b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nab",
    ],
)
async def test_invalid_http_request_ends_only_its_own_connection(tmp_path: Path, sent: bytes) -> None:
    async with serving(tmp_path / "s", _echo):
        with suppress(ConnectionError):  # if the server ends it before all is sent
            assert await _send(tmp_path / "s", sent) == b""
        assert await ask(tmp_path / "s", "GET", "/here") == b"/here "


async def test_a_request_that_is_too_long_is_refused_with_the_limit(tmp_path: Path) -> None:
    head = b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (100 << 20)
    async with serving(tmp_path / "s", _echo):
        reader, writer = await asyncio.open_unix_connection(tmp_path / "s")
        writer.write(head + bytes(2 * MAX_BODY_BYTES))
        answer = await reader.readuntil(b"a request has at most 1048576 bytes")
        assert answer.startswith(b"HTTP/1.1 413")
        writer.close()


async def test_second_server_at_a_socket_path_is_refused(tmp_path: Path) -> None:
    async with serving(tmp_path / "s", _echo):
        with pytest.raises(SocketUnusable):
            async with serving(tmp_path / "s", _echo):
                pass


async def test_an_answer_from_something_else_is_an_error(tmp_path: Path) -> None:
    async def babble(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"hello\r\n\r\n")
        writer.close()

    async with await asyncio.start_unix_server(babble, tmp_path / "s"):
        with pytest.raises(HttpError, match="speaks no HTTP"):
            await ask(tmp_path / "s", "GET", "/")


async def test_an_answer_that_ends_early_is_reported_as_broken_off(tmp_path: Path) -> None:
    async def stop(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n")
        writer.close()

    async with await asyncio.start_unix_server(stop, tmp_path / "s"):
        with pytest.raises(HttpError, match="has broken off"):
            await ask(tmp_path / "s", "GET", "/")


async def test_a_request_that_is_refused_before_its_end_gets_the_reason(tmp_path: Path) -> None:
    async with serving(tmp_path / "s", _echo):
        with pytest.raises(HttpError, match="a request has at most"):
            await whole(listen(tmp_path / "s", "POST", "/", bytes(4 * MAX_BODY_BYTES)), "/")


async def test_an_answer_without_chunks_is_requested_by_http_1_0_and_read_in_portions(tmp_path: Path) -> None:
    async def stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + request + bytes(1 << 20))
        writer.close()

    async with await asyncio.start_unix_server(stream, tmp_path / "s"):
        portions = [portion async for portion in listen(tmp_path / "s", "GET", "/log", allows_chunks=False)]
    assert b"".join(portions) == b"GET /log HTTP/1.0\r\nHost: engine\r\n\r\n" + bytes(1 << 20)
    assert max(map(len, portions)) <= 1 << 15
