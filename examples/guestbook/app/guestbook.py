"""A guestbook: POST adds an entry, GET lists the entries. libpq reads the connection settings from PG* variables."""

from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2


def sql(query, *values):
    with closing(psycopg2.connect("")) as connection, connection, connection.cursor() as cursor:
        cursor.execute(query, values)
        return cursor.fetchall() if cursor.description else []


class Guestbook(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/health":
            return self.answer("ok\n")
        entries = sql("select to_char(written, 'YYYY-MM-DD HH24:MI'), text from entries order by id")
        self.answer("".join(f"{written}  {text}\n" for written, text in entries))

    def do_POST(self):
        length = int(self.headers["Content-Length"])
        sql("insert into entries (text) values (%s)", self.rfile.read(length).decode())
        self.answer("Thank you!\n")

    def answer(self, text):
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer(("", 8000), Guestbook).serve_forever()
