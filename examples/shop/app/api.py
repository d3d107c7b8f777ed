"""The shop's API.

POST /api/orders      store an order of the item in the body, and queue it for the worker
GET  /api/orders/ID   return an order
GET  /api/health      check the connections to PostgreSQL and Redis
"""

import json
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from backends import ERRORS, QUEUE, cache, query


class Api(BaseHTTPRequestHandler):
    def route(self):
        """Return the status and the content of the response."""
        match self.command, self.path.split("/")[1:]:
            case "POST", ["api", "orders"]:
                item = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
                client = self.headers.get("X-Forwarded-For", self.client_address[0]).split(",")[0]
                order = query("INSERT INTO orders (item, client) VALUES (%s, %s) RETURNING *", item, client)
                cache.rpush(QUEUE, order["id"])
                return 201, order
            case "GET", ["api", "orders", number] if number.isdecimal():
                if order := query("SELECT * FROM orders WHERE id = %s", int(number)):
                    return 200, order
            case "GET", ["api", "health"]:
                return 200, {**query("SELECT count(*) AS orders FROM orders"), "queued": cache.llen(QUEUE)}
        return 404, {"error": "not found"}

    def respond(self):
        try:
            status, content = self.route()
        except ERRORS as error:
            status, content = 503, {"error": str(error)}
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(f"{json.dumps(content)}\n".encode())

    do_GET = do_POST = respond  # noqa: N815


with ThreadingHTTPServer(("", 8000), Api) as server:
    # After the stop signal, accept the connections that are on their way, and finish all requests.
    signal.signal(signal.SIGTERM, lambda *_: threading.Timer(3, server.shutdown).start())
    server.daemon_threads = False
    server.serve_forever()
