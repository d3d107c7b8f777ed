"""One end of a conversation by TCP, in a process of its own.

    conversation.py requests|connections answer ADDRESS PORT
    conversation.py requests|connections ask    ADDRESS PORT SECONDS

The asking end prints the microseconds that each request of 64 bytes took, or each connection with a request.
"""

import json
import socket
import sys
import time
from pathlib import Path

SIZE_BYTES = 64
USE_AGAIN = Path("/proc/sys/net/ipv4/tcp_tw_reuse")
"""Of this container: whether a closed connection's port may be used again after a second, not a minute."""


def answer(address: str, port: int) -> None:
    """Echo all received data, for ever, over both IP versions."""
    with socket.create_server(
        (address, port), family=socket.AF_INET6, dualstack_ipv6=True, backlog=1024
    ) as listening:
        while True:
            with listening.accept()[0] as connection:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := connection.recv(SIZE_BYTES):
                    connection.sendall(data)


def ask(kind: str, address: str, port: int, seconds: float) -> list[float]:
    USE_AGAIN.write_text("1")
    took, end = [], time.monotonic() + seconds
    kept = socket.create_connection((address, port)) if kind == "requests" else None
    while (began := time.monotonic()) < end:
        connection = kept or socket.create_connection((address, port))
        connection.sendall(bytes(SIZE_BYTES))
        connection.recv(SIZE_BYTES, socket.MSG_WAITALL)
        if kept is None:
            connection.close()
        took.append((time.monotonic() - began) * 1e6)
    return took


if __name__ == "__main__":
    kind, role, address, port, *seconds = sys.argv[1:]
    if role == "answer":
        answer(address, int(port))
    print(json.dumps(ask(kind, address, int(port), float(seconds[0]))))
