"""A server that echoes requests and WebSocket frames. It exits on SIGTERM without finishing its
requests, so they fail unless the ingress has drained them."""

import os
import signal
import socket
import threading
import time


def serve(connection):
    stream = connection.makefile("rb")
    while head := b"".join(iter(lambda: stream.readline() or b"\r\n", b"\r\n")).lower():
        if b"upgrade: websocket" in head:
            connection.sendall(b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
            while frames := stream.read1():
                connection.sendall(frames)
            return
        if b"content-length:" in head:
            stream.read(int(head.split(b"content-length:")[1].split()[0]))
        if b"/slow" in head:
            time.sleep(0.2)
        body = b"port %d: %s" % (connection.getsockname()[1], head)
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


def accept(listener):
    while True:
        threading.Thread(target=serve, args=listener.accept()[:1]).start()


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
for port in (8000, 9000):
    threading.Thread(target=accept, args=[socket.create_server(("", port))]).start()
while True:
    time.sleep(0.1)
