"""Usage: visitors.py RATE NODE[,NODE...] HOST/PATH...

Repeats one GET request per node and URL, RATE times a second, until its input ends. Prints an empty line once
each has reached the application ten times, and at the end the number of each status as JSON."""

import collections
import http.client
import json
import socket
import ssl
import sys
import threading

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname = False
TLS.verify_mode = ssl.CERT_NONE


class Visitor(threading.Thread):
    def __init__(self, node, url):
        super().__init__(daemon=True)
        self.node = node
        self.host, _, self.path = url.partition("/")
        self.statuses = collections.Counter()
        self.is_warm = threading.Event()

    def run(self):
        while not done.wait(0.1):
            try:
                self.visit()
            except (OSError, http.client.HTTPException):
                pass

    def visit(self):
        plain = socket.create_connection((self.node, 443), timeout=10)
        with TLS.wrap_socket(plain, server_hostname=self.host) as secure:
            connection = http.client.HTTPConnection(self.host)
            connection.auto_open = False
            connection.sock = secure
            while not done.wait(1 / float(sys.argv[1])):
                connection.request("GET", f"/{self.path}")
                response = connection.getresponse()
                response.read()
                self.statuses[response.status] += 1
                if self.statuses[200] + self.statuses[500] >= 10:
                    self.is_warm.set()


done = threading.Event()
visitors = [Visitor(node, url) for node in sys.argv[2].split(",") for url in sys.argv[3:]]
for visitor in visitors:
    visitor.start()
for visitor in visitors:
    if not visitor.is_warm.wait(60):
        sys.exit(f"{visitor.host} is not served by {visitor.node}: {visitor.statuses}")
print(flush=True)

sys.stdin.read()
done.set()
for visitor in visitors:
    visitor.join()
print(json.dumps(sum((visitor.statuses for visitor in visitors), collections.Counter())))
