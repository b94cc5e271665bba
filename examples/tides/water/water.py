"""Serves the current water level over HTTP."""

import http.server
import os

import tide


class Water(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        text = f"{os.environ['HARBOUR']}: {tide.height():+.2f} m\n".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_):
        pass


http.server.ThreadingHTTPServer(("", 8000), Water).serve_forever()
