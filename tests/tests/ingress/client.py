"""Usage: client.py CA NODE...

Keeps a WebSocket and two keep-alive connections with POST requests open to each node, and exits at
the first error. For each line of input, prints "ok" once every connection has made progress."""

import http.client
import os
import socket
import ssl
import sys
import threading
import time
import traceback

TLS = ssl.create_default_context(cafile=sys.argv[1])
PING = b"\x89\x80mask"


class Connection(http.client.HTTPConnection):
    def connect(self):
        plain = socket.create_connection((self.host, 443), timeout=90)
        self.sock = TLS.wrap_socket(plain, server_hostname="shop.lan")


def post(node, path):
    connection = Connection(node)
    while True:
        connection.request("POST", path, b"order", {"Host": "shop.lan"})
        response = connection.getresponse()
        body = response.read()
        assert response.status == 200, body
        yield


def websocket(node, path):
    connection = Connection(node)
    upgrade = {"Host": "shop.lan", "Connection": "upgrade", "Upgrade": "websocket"}
    connection.request("GET", path, headers=upgrade)
    assert connection.getresponse().status == 101
    while True:
        connection.sock.sendall(PING)
        assert connection.sock.recv(100) == PING
        time.sleep(0.2)
        yield


def run(client, node, path, progress):
    try:
        for _ in client(node, path):
            progress.set()
    except Exception:
        print(node, path, repr(traceback.format_exc()), flush=True)
        os._exit(1)


events = []
for node in sys.argv[2:]:
    for client, path in [(post, "/slow"), (post, "/api/slow"), (websocket, "/chat")]:
        events.append(threading.Event())
        threading.Thread(target=run, args=(client, node, path, events[-1]), daemon=True).start()
for _ in sys.stdin:
    for event in events:
        event.clear()
    for event in events:
        event.wait()
    print("ok", flush=True)
os._exit(0)
