"""A receiver of notifications."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import NamedTuple

SECRET = "s3cr3t-t0k3n"


class Received(NamedTuple):
    method: str
    target: str
    headers: Message
    body: bytes
    at: float


class _Handler(BaseHTTPRequestHandler):
    server: "Receiver"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, headers = self.server.answer
        self.server.requests.append(Received(self.command, self.path, self.headers, body, time.monotonic()))
        self.send_response_only(status, self.path)  # Servers may quote the secret.
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(self.server.body)

    def do_GET(self) -> None:
        self.do_POST()


class Receiver(ThreadingHTTPServer):
    """Keeps all `requests`, and responds with the status and the headers of `answer`, and with `body`."""

    def __init__(self, address: str = "127.0.0.1") -> None:
        super().__init__((address, 0), _Handler)
        self.url = f"http://{address}:{self.server_address[1]}/{SECRET}"
        self.requests: list[Received] = []
        self.answer: tuple[int, dict[str, str]] = 204, {}
        self.body = b""

    def server_bind(self) -> None:
        """The inherited method also asks the DNS for the address's name."""
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()

    @contextmanager
    def serving(self) -> Iterator["Receiver"]:
        with self:
            Thread(target=self.serve_forever, args=(0.05,)).start()
            try:
                yield self
            finally:
                self.shutdown()


def news(body: bytes) -> set[str]:
    """Return the events of a message in JSON, like "+host-dead h2" for a start, and with "-" for an end."""
    message = json.loads(body)
    rows = (("+", message["started"]), ("-", message["ended"]))
    return {f"{sign}{row['code']} {row['object']}" for sign, some in rows for row in some}
