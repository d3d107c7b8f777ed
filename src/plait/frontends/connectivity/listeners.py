"""The servers of a test's endpoints. Each answers with a receipt: its host's number, and the bytes received.

A published port makes them reachable from outside, so connections are bounded in number, size and time.
"""

import asyncio
import socket
from contextlib import suppress
from struct import Struct

from plait.net.namespaces import PrivateNamespace

RECEIPT = Struct("!HI")
STREAM_BYTES = 128 * 1024
"""Enough for segments that the sender leaves to its host to cut."""

_MAX_CONNECTIONS = 256
_CONNECTION_S = 10.0
_CHUNK_BYTES = 65536


async def listen(namespace: PrivateNamespace, kind: int, port: int) -> socket.socket:
    """Return a TCP or UDP socket at a port of both families. Raises OSError."""
    listener = await namespace.socket(socket.AF_INET6, kind)
    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    listener.bind(("::", port))
    if kind == socket.SOCK_STREAM:
        listener.listen(_MAX_CONNECTIONS)
    return listener


async def serve(listener: socket.socket, number: int) -> None:
    """Answer until cancelled."""
    await (_serve_streams if listener.type == socket.SOCK_STREAM else _serve_datagrams)(listener, number)


async def _serve_datagrams(listener: socket.socket, number: int) -> None:
    loop = asyncio.get_running_loop()
    while True:
        with suppress(OSError):
            data, sender = await loop.sock_recvfrom(listener, _CHUNK_BYTES)
            await loop.sock_sendto(listener, RECEIPT.pack(number, len(data)), sender)
        await asyncio.sleep(0)  # A socket that is ready does not yield to the agent's other tasks.


async def _serve_streams(listener: socket.socket, number: int) -> None:
    loop, room = asyncio.get_running_loop(), asyncio.Semaphore(_MAX_CONNECTIONS)

    async def answer(connection: socket.socket) -> None:
        with connection, suppress(OSError):
            async with asyncio.timeout(_CONNECTION_S):
                received = 0
                while received <= STREAM_BYTES and (data := await loop.sock_recv(connection, _CHUNK_BYTES)):
                    received += len(data)
                await loop.sock_sendall(connection, RECEIPT.pack(number, received))
        room.release()

    async with asyncio.TaskGroup() as tasks:
        while await room.acquire():
            tasks.create_task(answer((await loop.sock_accept(listener))[0]))
