"""Greets the user that the auth service has identified."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/plain")
        self.end_headers()
        self.wfile.write(f"Hello, {self.headers['X-Auth-Request-Email']}\n".encode())


ThreadingHTTPServer(("", 3000), Handler).serve_forever()
