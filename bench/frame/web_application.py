"""A minimal web application, which reads three rows from PostgreSQL for each request.

    web_application.py PORT DATABASE_ADDRESS

It speaks both protocols itself, because the work of a framework would move all ratios towards 1.
"""

import select
import socket
import sys
from contextlib import suppress

READY = b"Z\0\0\0\5I"
"""ReadyForQuery, which ends each response in PostgreSQL's protocol 3.0."""
PAGE_BYTES = 600
HEAD = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % PAGE_BYTES


def exchange(database: socket.socket, kind: bytes, body: bytes) -> bytes:
    database.sendall(kind + (len(body) + 4).to_bytes(4, "big") + body)
    response = database.recv(4096)
    while not response.endswith(READY):
        response += database.recv(4096)
    return response


def respond(client: socket.socket, database: socket.socket) -> bool:
    """Return whether the client has sent a request, and not closed its connection."""
    with suppress(ConnectionError):
        if client.recv(4096):
            rows = b"".join(exchange(database, b"Q", b"execute product(%d)\0" % key) for key in (1, 2, 3))
            assert rows.count(b"in stock") == 3, rows
            client.sendall(HEAD + rows.ljust(PAGE_BYTES))
            return True
    return False


def serve(port: int, database: socket.socket) -> None:
    exchange(database, b"", b"\0\3\0\0user\0postgres\0\0")
    exchange(database, b"Q", b"prepare product as select state from products where id = $1\0")
    listener, clients, readable = socket.create_server(("", port)), {}, select.epoll()
    readable.register(listener, select.EPOLLIN)
    while True:
        for descriptor, _ in readable.poll():
            if descriptor == listener.fileno():
                client, _ = listener.accept()
                clients[client.fileno()] = client
                readable.register(client, select.EPOLLIN)
            elif not respond(clients[descriptor], database):
                clients.pop(descriptor).close()


if __name__ == "__main__":
    serve(int(sys.argv[1]), socket.create_connection((sys.argv[2], 5432)))
