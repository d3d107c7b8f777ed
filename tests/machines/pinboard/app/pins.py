"""A site that stores a row in PostgreSQL for each request, and answers with its number."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from backends import query


class Pins(BaseHTTPRequestHandler):
    def do_GET(self):
        pin = query("INSERT INTO pins DEFAULT VALUES RETURNING id")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(pin["id"]).encode())


ThreadingHTTPServer(("", 8000), Pins).serve_forever()
