"""An auth service that admits the cookie "ann", and sends other clients to /login."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(202 if self.headers["Cookie"] == "ann" else 302)
        self.send_header("Location", "/login?rd=" + self.headers["X-Forwarded-Uri"])
        self.send_header("X-Auth-Request-Email", "ann@example.com")
        self.end_headers()


ThreadingHTTPServer(("", 4180), Handler).serve_forever()
