"""Stores the key of each "POST /KEY" in PostgreSQL, and responds after the commit."""

import os
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2

idle = []


def insert(key):
    try:
        connection = idle.pop()
    except IndexError:
        connection = psycopg2.connect(connect_timeout=3, tcp_user_timeout=5000)
    with connection, connection.cursor() as cursor:
        cursor.execute("insert into writes values (%s)", [key])
    idle.append(connection)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()

    def do_POST(self):
        try:
            insert(self.path[1:])
        except psycopg2.Error as error:
            idle.clear()
            self.send_error(500, explain=str(error))
            return
        self.send_response(204)
        self.send_header("Version", os.environ["VERSION"])
        self.end_headers()


with ThreadingHTTPServer(("", 8000), Handler) as server:
    # Finish the open requests after a stop signal.
    server.daemon_threads = False
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever()
