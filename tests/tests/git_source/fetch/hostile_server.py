"""A static Git server whose repositories misbehave as their names say: hostile_server.py LOG."""

import http.server
import sys
import zlib

LOG = open(sys.argv[1], "a", buffering=1)
COMMIT = b"1" * 40
# Exceeds every limit, but ends if a limit is broken.
ENDLESS_MIB = 900


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        print(self.path, self.headers.get("Authorization"), file=LOG)
        _, name, rest = self.path.split("/", 2)
        self.send_response({"redirect": 302, "missing": 404}.get(name, 200))
        if name == "redirect":
            self.send_header("Location", "http://" + rest.replace("/", ":8000/missing/", 1))
        self.end_headers()
        if name == "endless-refs":
            for _ in range(ENDLESS_MIB):
                self.wfile.write((COMMIT + b"\trefs/heads/abcdefghijk\n") * (1 << 14))
        elif rest.startswith("info/refs"):
            self.wfile.write(COMMIT + b"\trefs/heads/main\n")
        elif rest == "HEAD":
            self.wfile.write(b"ref: refs/heads/main\n")
        elif name == "endless-object":
            stream = zlib.compressobj(0)
            for _ in range(ENDLESS_MIB):
                self.wfile.write(stream.compress(bytes(1 << 20)))
        elif name == "silent-object":
            self.rfile.read()
            print("disconnected", file=LOG)


# The server would otherwise look up its own name, which waits for a DNS timeout.
http.server.socket.getfqdn = str
server = http.server.ThreadingHTTPServer(("", 8000), Handler)
print("listening", file=LOG)
server.serve_forever()
