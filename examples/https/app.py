"""Responds with the name of the service and what it knows about the request."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        client, scheme = self.headers["X-Forwarded-For"], self.headers["X-Forwarded-Proto"]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{sys.argv[1]} serves {self.path} to {client} over {scheme}\n".encode())


ThreadingHTTPServer(("", 8000), Handler).serve_forever()
