"""Serves one request at a time: plain HTTP on port 8000, and HTTPS on port 8443. Only the end of
the connection delimits a response. /busy/N waits N seconds before it reads the request's body."""

import os
import socket
import ssl
import threading
import time


def respond(connection):
    with connection, connection.makefile("rb") as stream:
        head = b"".join(iter(lambda: stream.readline() or b"\r\n", b"\r\n")).lower()
        if b"/busy/" in head:
            time.sleep(int(head.split(b"/busy/")[1].split()[0]))
        length = int((head + b"content-length: 0").split(b"content-length:")[1].split()[0])
        connection.sendall(b"HTTP/1.0 200 OK\r\n\r\nread %d bytes" % len(stream.read(length)))


def serve(listener, wrap):
    while True:
        try:
            respond(wrap(listener.accept()[0]))
        except OSError:
            pass


if os.path.exists("/cert"):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("/cert", "/key")
    args = socket.create_server(("", 8443)), lambda plain: tls.wrap_socket(plain, server_side=True)
    threading.Thread(target=serve, args=args).start()
serve(socket.create_server(("", 8000)), lambda plain: plain)
