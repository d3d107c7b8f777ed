"""One query to a server on loopback."""

import asyncio
import socket

import pytest

from plait.net.transport import dns_client


async def test_a_query_by_udp_gets_its_answer_or_the_refusal(monkeypatch) -> None:
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(60):
        with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as server:
            server.bind(("127.0.0.1", 0))
            monkeypatch.setattr(dns_client, "PORT", server.getsockname()[1])
            asking = asyncio.create_task(dns_client.exchange("127.0.0.1", b"query", by_tcp=False))
            query, client = await loop.sock_recvfrom(server, 100)
            server.sendto(query.upper(), client)
            assert await asking == b"QUERY"
        with pytest.raises(ConnectionRefusedError):
            await dns_client.exchange("127.0.0.1", b"query", by_tcp=False)
