"""One check of one server, on this machine: what it finds, whatever the server does."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from tests.support.ports import free_port

from plait.agent.health.probing import HealthProbe, ask, open_sockets
from plait.model.services import Check
from plait.protocols.health import Finding
from plait.wire.http_status import MAX_STATUS_LINE_BYTES

LOCAL = {4: "127.0.0.1", 6: "::1"}
both = pytest.mark.parametrize("version", LOCAL)


def probe(check: Check, port: int, *, version: int = 4, timeout_s: float = 5.0) -> HealthProbe:
    local = LOCAL[version]
    return HealthProbe(
        check, alias=local, source=local, address=local, port=port, path="/well", timeout_s=timeout_s
    )


async def found(probe: HealthProbe) -> tuple[Finding, str]:
    return await ask(probe, *open_sockets([probe]))


def bound(kind: socket.SocketKind, version: int = 4, port: int = 0) -> socket.socket:
    made = socket.socket(socket.AF_INET6 if version == 6 else socket.AF_INET, kind)
    made.bind((LOCAL[version], port))
    return made


@asynccontextmanager
async def serving(
    *replies: bytes, stays: bool = False, version: int = 4
) -> AsyncIterator[tuple[int, list[bytes]]]:
    """A server that says this, once it was asked, and its port; `stays`: then it is silent."""
    requests: list[bytes] = []
    ends = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        for each in replies:
            writer.write(each)
        if stays:
            await ends.wait()
        writer.close()

    server = await asyncio.start_server(serve, LOCAL[version], 0)
    async with server:
        yield server.sockets[0].getsockname()[1], requests
        ends.set()


@both
async def test_tcp_check_is_good_when_accepted_and_bad_when_refused(version: int) -> None:
    with bound(socket.SOCK_STREAM, version, port := free_port()) as server:
        server.listen()
        assert await found(probe(Check.TCP, port, version=version)) == (Finding.GOOD, "")
    finding, reason = await found(probe(Check.TCP, port, version=version))
    at = f"127.0.0.1:{port}" if version == 4 else f"[::1]:{port}"
    assert (finding, reason) == (Finding.BAD, f"{at}: Connection refused")


@both
async def test_tcp_check_is_good_when_the_agent_was_busy_during_the_reply(version: int) -> None:
    with bound(socket.SOCK_STREAM, version) as server:
        server.listen()
        asked = probe(Check.TCP, server.getsockname()[1], version=version, timeout_s=0.01)
        checking = asyncio.create_task(found(asked))
        await asyncio.sleep(0)
        time.sleep(0.05)
        assert await checking == (Finding.GOOD, "")


@both
async def test_a_web_server_is_asked_for_the_path_and_is_well_by_its_status(version: int) -> None:
    async with serving(b"HTTP/1.1 2", b"04 No Content\r\n\r\n", version=version) as (port, requests):
        assert await found(probe(Check.HTTP, port, version=version)) == (Finding.GOOD, "")
        assert requests[0].startswith(b"GET /well HTTP/1.0\r\n")
    async with serving(b"HTTP/1.1 404 Not Found\r\n\r\n", version=version) as (port, _):
        finding, reason = await found(probe(Check.HTTP, port, version=version))
        assert finding is Finding.BAD
        assert reason.endswith(f":{port}/well answers with status 404")


@pytest.mark.parametrize(
    ("replies", "reason"),
    [
        ((), "closes the connection without a response"),
        ((b"HTTP/1.1 20",), "closes the connection without a response"),
        ((b"SSH-2.0-OpenSSH\r\n",), "sends an invalid response"),
        ((b"HTTP/1.1 200 ", b"x" * 10 * MAX_STATUS_LINE_BYTES), "sends an invalid response"),
    ],
)
async def test_a_web_server_that_answers_nothing_or_nonsense_is_not_well(
    replies: tuple[bytes, ...], reason: str
) -> None:
    async with serving(*replies) as (port, _):
        finding, why = await found(probe(Check.HTTP, port))
        assert finding is Finding.BAD
        assert reason in why


async def test_a_web_server_that_never_ends_its_line_is_waited_for_no_longer_than_it_may_take() -> None:
    async with serving(b"HTTP/1.1 200 O", stays=True) as (port, _):
        finding, reason = await found(probe(Check.HTTP, port, timeout_s=0.05))
        assert finding is Finding.BAD
        assert reason == f"127.0.0.1:{port} does not answer within 0.05 s"


@both
async def test_a_datagram_is_refused_answered_or_neither(version: int) -> None:
    port = free_port()
    finding, reason = await found(probe(Check.UDP, port, version=version))
    assert finding is Finding.BAD
    assert reason.endswith("Connection refused")
    with bound(socket.SOCK_DGRAM, version) as server:
        port = server.getsockname()[1]
        silent = probe(Check.UDP, port, version=version, timeout_s=0.05)
        assert await found(silent) == (Finding.SILENT, "")
        assert server.recv(1) == b""
        server.setblocking(False)

        async def answer() -> None:
            loop = asyncio.get_running_loop()
            _, client = await loop.sock_recvfrom(server, 1)
            await loop.sock_sendto(server, b"", client)

        _, result = await asyncio.gather(answer(), found(probe(Check.UDP, port, version=version)))
        assert result == (Finding.GOOD, "")


async def test_a_check_without_a_socket_gives_no_verdict_on_the_server() -> None:
    nowhere = HealthProbe(Check.TCP, "127.0.0.1", "192.0.2.1", "127.0.0.1", 80, "/", 1.0)
    assert open_sockets([nowhere]) == [None]
    assert await found(nowhere) == (Finding.UNKNOWN, "")
