"""A server that fails in the way that its argument names."""

import http.server
import ssl
import sys
import time

mode = sys.argv[1]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if mode == "hung":
            time.sleep(1000)
        self.send_response(500 if (mode, self.command) == ("writes", "POST") else 200)
        self.end_headers()

    do_POST = do_GET


address = ("127.0.0.1" if mode == "local" else "", 8000)
server = http.server.socketserver.ThreadingTCPServer(address, Handler)
if mode == "tls":
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/cert", "/key")
    server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
