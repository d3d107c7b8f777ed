"""A site that keeps one note in Redis: /?TEXT writes it, and / shows it after the site's version."""

import os
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import redis


class Notes(BaseHTTPRequestHandler):
    def do_GET(self):
        with redis.Redis("redis", socket_timeout=5, decode_responses=True) as store:
            if text := self.path.partition("?")[2]:
                store.set("note", text)
            body = f"{os.environ['VERSION']} {store.get('note')}"
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body.encode())


server = ThreadingHTTPServer(("", 8000), Notes)
signal.signal(signal.SIGTERM, lambda *_: threading.Timer(8, server.shutdown).start())
server.serve_forever()
