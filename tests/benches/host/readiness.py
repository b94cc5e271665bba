"""Usage: readiness.py serve SECONDS | request SECONDS NODE

The server opens its port after SECONDS. It responds with that argument, and with the milliseconds from
opening the port to its first request. The client polls until that server responds, and prints the time."""

import http.client
import http.server
import socketserver
import sys
import time

mode, startup = sys.argv[1:3]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    delay = None

    def do_GET(self):
        Handler.delay = Handler.delay or time.monotonic() - opened
        body = f"{startup} {Handler.delay * 1000}".encode()
        self.send_response_only(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


if mode == "serve":
    time.sleep(float(startup))
    server = socketserver.ThreadingTCPServer(("", 8000), Handler)
    opened = time.monotonic()
    server.serve_forever()

connection = http.client.HTTPConnection(sys.argv[3], timeout=60)
deadline = time.monotonic() + 120
while time.monotonic() < deadline:
    connection.request("GET", "/", headers={"Host": "ready.lan"})
    server, _, delay = connection.getresponse().read().decode().partition(" ")
    if server == startup:
        print(delay)
        sys.exit()
    time.sleep(0.002)
sys.exit("the new task got no request")
