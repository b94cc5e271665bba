"""acme_faults.py DIR: relays ACME requests from port 14443 to Pebble, and adds the behavior of Let's Encrypt.

DIR has pebble.crt and pebble.key. Each event is appended to DIR/events. The faults follow
letsencrypt.org/docs/rate-limits and Boulder's wfe2 package:

- An address gets a burst of 10 nonces, and then 20 per second.
- The first order of outage.example.com gets a 500, and every order of limited.example.com a 429.
- The validation of slow.example.com takes 70 seconds, and one poll of it gets a 503.
- Once DIR/deactivate exists, the first account is deactivated.
"""

import base64
import json
import os
import ssl
import sys
import threading
import time
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

os.chdir(sys.argv[1])
lock = threading.Lock()
first_seen: dict[str, float] = {}
accounts: list[str] = []
nonces = {"left": 10.0, "at": time.monotonic()}
pebble_tls = ssl.create_default_context(cafile="pebble.crt")
pebble_tls.check_hostname = False


def log(event: str) -> None:
    with open("events", "a") as events:
        print(event, file=events)


def decode(text: str) -> Any:
    return json.loads(base64.urlsafe_b64decode(text + "==") or "{}")


def is_first(event: str) -> bool:
    now = time.monotonic()
    return first_seen.setdefault(event, now) == now


def take_nonce() -> bool:
    with lock:
        now = time.monotonic()
        available = min(10, nonces["left"] + 20 * (now - nonces["at"]))
        nonces.update(left=available - (available >= 1), at=now)
        return available >= 1


class Relay(BaseHTTPRequestHandler):
    def reply(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response(status)
        for name, value in [*headers, ("Content-Length", str(len(body)))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def refuse(self, status: int, kind: str, *headers: tuple[str, str]) -> None:
        log(f"refused {self.path} {kind}")
        problem = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": kind, "status": status}
        self.reply(status, list(headers), json.dumps(problem).encode())

    def relay(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        message = json.loads(body or b'{"protected": "", "payload": ""}')
        account, payload = decode(message["protected"]).get("kid"), decode(message["payload"])
        host = payload.get("identifiers", [{}])[0].get("value")
        if account and account not in accounts:
            accounts.append(account)

        if self.path == "/nonce-plz" and not take_nonce():
            return self.refuse(503, "rateLimited", ("Retry-After", "1"))
        if account and account == accounts[0] and os.path.exists("deactivate"):
            return self.refuse(403, "unauthorized")
        if host == "limited.example.com":
            return self.refuse(429, "rateLimited", ("Retry-After", "12120"))
        if host == "outage.example.com" and is_first("outage"):
            return self.refuse(500, "serverInternal", ("Retry-After", "3"))

        pebble = HTTPSConnection("127.0.0.1", 14000, context=pebble_tls)
        pebble.request(self.command, self.path, body, dict(self.headers))
        response = pebble.getresponse()
        body = response.read()
        if host and response.status == 201:
            log(f"{'replaced' if 'replaces' in payload else 'ordered'} {host}")
        if "renewalInfo" in self.path:
            log(f"checked {response.status}")
        if self.path.startswith("/my-order/") and b'"slow.example.com"' in body:
            if is_first("slow"):
                return self.refuse(503, "serverInternal", ("Retry-After", "1"))
            seconds = time.monotonic() - first_seen["slow"]
            if seconds < 70:
                log(f"polled after {seconds:02.0f} seconds")
                body = json.dumps({**json.loads(body), "status": "pending"}).encode()

        framing = ("content-length", "transfer-encoding", "connection")
        self.reply(response.status, [pair for pair in response.getheaders() if pair[0].lower() not in framing], body)

    do_GET = do_HEAD = do_POST = relay

    def log_message(self, *_: object) -> None:
        pass


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("pebble.crt", "pebble.key")
ThreadingHTTPServer.request_queue_size = 64
server = ThreadingHTTPServer(("", 14443), Relay)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
