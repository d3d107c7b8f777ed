"""One query to a DNS server, by a socket of its own. Functions raise OSError."""

import asyncio
import socket

from plait.wire.dns import MAX_MESSAGE_BYTES, PORT


async def exchange(server: str, message: bytes, *, by_tcp: bool) -> bytes:
    """Return the first message that a server sends back. It has no timeout."""
    if not by_tcp:
        with connected(server) as opened:
            opened.send(message)
            return await asyncio.get_running_loop().sock_recv(opened, MAX_MESSAGE_BYTES)
    reader, writer = await asyncio.open_connection(server, PORT)
    try:
        writer.write(len(message).to_bytes(2, "big") + message)
        return await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
    except asyncio.IncompleteReadError:
        raise ConnectionResetError(f"DNS server {server} has closed the connection") from None
    finally:
        writer.transport.abort()


def connected(server: str) -> socket.socket:
    """Return a UDP socket towards a server. It does not block."""
    ((family, *_, address), *_) = socket.getaddrinfo(
        server, PORT, type=socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST
    )
    opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        opened.connect(address)
    except OSError:
        opened.close()
        raise
    return opened
