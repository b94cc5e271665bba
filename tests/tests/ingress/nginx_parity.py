"""Sends the same messages through nginx and the ingress.

nginx_parity.py serve: runs the application, with HTTP/1.1 on port 8000 and a slow gRPC stream on 9000.
nginx_parity.py compare PORT PORT: prints a table row for each message that the two proxies treat differently.
"""

import socket
import socketserver
import subprocess
import sys
import threading
import time
from io import BufferedIOBase
from typing import NamedTuple


class Case(NamedTuple):
    name: str
    message: str
    # The part that must arrive at the other side, in any letter case.
    marker: str
    status: str = "200"


def request(line: str = "GET / HTTP/1.1", rest: str = "", body: str = "", host: str = "a.test") -> str:
    return f"{line}\r\nHost: {host}\r\nConnection: close\r\n{rest}\r\n{body}"


def target(name: str, text: str) -> Case:
    return Case(name, request(f"GET {text} HTTP/1.1"), f"GET {text} ")


def header(name: str, lines: str, marker: str = "") -> Case:
    return Case(name, request(rest=f"{lines}\r\n"), marker or lines)


def upload(name: str, lines: str, body: str) -> Case:
    return Case(name, request("POST / HTTP/1.1", f"{lines}\r\n", body), "hello")


def response(name: str, lines: str, marker: str = "hello", body: str = "hello", start: str = "HTTP/1.1 200 OK") -> Case:
    return Case(name, f"{start}\r\n{lines}\r\n\r\n{body}", marker, start.split()[1][:3])


LENGTH = "Content-Length: 5"
CHUNKED = "Transfer-Encoding: chunked"
CHUNKS = "5\r\nhello\r\n0\r\n\r\n"
PRINTABLE = [chr(code) for code in range(0x21, 0x7F) if not chr(code).isalnum() and chr(code) not in "#%"]
TARGETS = [
    target("JSON in the query", '/a?filter={"a":1}'),
    *(target(f"`{letter}` in the path and the query", f"/a{letter}b?c{letter}d") for letter in PRINTABLE),
    target("Encoded slashes and dots", "/a%2Fb/%2e/c//d"),
    target("`%` without digits in the query", "/a?b=100%"),
    target("An empty query", "/a?"),
    target("A long target", "/a?" + "b" * 3900),
]
REQUESTS = [
    *TARGETS,
    target("UTF-8 in the target", "/\xc3\xa4?\xc3\xa4"),
    target("Bytes in the target that are neither UTF-8 nor percent-encoded", "/a?b=\xe4"),
    target("A fragment in the target", "/a#b"),
    target("A space in the target", "/a b"),
    target("A control character in the target", "/a\x01b"),
    target("`%` without digits in the path", "/100%"),
    target("A target of 20 KiB", "/a?" + "b" * 20_000),
    Case("An absolute target", request("GET http://a.test/b HTTP/1.1"), "GET /b "),
    Case("An absolute target without a path", request("GET http://a.test?b HTTP/1.1"), "GET /?b "),
    Case("Several spaces in the request line", request("GET  /  HTTP/1.1"), "GET / "),
    Case("An empty line before the request", "\r\n" + request(), "GET / "),
    Case("Line ends without CR", request().replace("\r", ""), "GET / "),
    Case("HTTP/1.0", request("GET / HTTP/1.0"), "GET / "),
    Case("The version HTTP/1.2", request("GET / HTTP/1.2"), "GET / "),
    *(Case(name, request(f"{name} / HTTP/1.1"), f"{name} / ") for name in ("PROPFIND", "M-SEARCH", "QUERY")),
    Case("The method `TRACE`", request("TRACE / HTTP/1.1"), "TRACE / "),
    *(Case(f"Host {host}", request(host=host), "GET / ") for host in ("A.Test.", "a.test:", "a.test:99999")),
    Case("A port in `Host` that is not a number", request(host="a.test:x"), "GET / "),
    header("Two `Host` headers", "Host: b.test"),
    header("900 headers", "A: b\r\n" * 899 + "Last: z", "Last: z"),
    header("More than 1,000 headers", "A: b\r\n" * 1100 + "Last: z", "Last: z"),
    header("A large cookie", "Cookie: a=" + "b" * 8000),
    header("A header of 20 KiB", "Cookie: a=" + "b" * 20_000),
    header("An empty header", "X-Empty:"),
    header("Tabs and Latin-1 in a header", "X-Name: a\t\xe4"),
    header("No space after the colon", "X-Name:a", "X-Name: a"),
    header("`_` in a header's name", "X_Name: a"),
    header("A separator such as `[` in a header's name", "X[0]: a"),
    header("A control character in a header's value", "X-Name: a\x01b"),
    header("A space before the colon", "X-Name : a"),
    header("A folded header", "X-Name: a\r\n b"),
    upload("A length with leading zeros", "Content-Length: 005", "hello"),
    upload("A length with a sign", "Content-Length: +5", "hello"),
    upload("Two equal lengths", f"{LENGTH}\r\n{LENGTH}", "hello"),
    upload("Two different lengths", f"{LENGTH}\r\nContent-Length: 4", "hello"),
    upload("Chunks", "Transfer-Encoding: Chunked", CHUNKS),
    upload("Chunk extensions and trailers", CHUNKED, '05 ;a="b"\r\nhello\r\n0\r\nSum: 1\r\n\r\n'),
    upload("Chunks whose lines end without CR", CHUNKED, CHUNKS.replace("\r", "")),
    upload("Both chunks and a length", f"{LENGTH}\r\n{CHUNKED}", CHUNKS),
    upload("A compressed transfer", "Transfer-Encoding: gzip, chunked", CHUNKS),
    upload("A space after Transfer-Encoding", "Transfer-Encoding : chunked", CHUNKS),
    upload("An unknown expectation", f"Expect: other\r\n{LENGTH}", "hello"),
    Case("A GET with a body", request(rest=f"{LENGTH}\r\n", body="hello"), "hello"),
]
RESPONSES = [
    response("120 headers", "Link: </a>\r\n" * 119 + "Last: z", "Last: z"),
    response("700 headers", "A:b\r\n" * 699 + "Last: z", "Last: z"),
    response("Headers of 20 KiB", "Set-Cookie: a=" + "b" * 20_000),
    response("No reason phrase", LENGTH, start="HTTP/1.1 200"),
    response("A reason phrase in Latin-1", LENGTH, start="HTTP/1.1 200 Gr\xfc\xdfe"),
    response("An unknown status", LENGTH, start="HTTP/1.1 999 Other"),
    response("Several spaces before the status", LENGTH, start="HTTP/1.1  200 OK"),
    response("A status such as `404.1`", LENGTH, start="HTTP/1.1 404.1 Not Found"),
    response("A body that ends with the connection", "A: b", start="HTTP/1.0 200 OK"),
    response("Chunks in HTTP/1.0", CHUNKED, body=CHUNKS, start="HTTP/1.0 200 OK"),
    response("Chunk extensions and trailers", CHUNKED, body="5;a=b\r\nhello\r\n0\r\nSum: 1\r\n\r\n"),
    response("Both chunks and a length", f"Content-Length: 2\r\n{CHUNKED}", body=CHUNKS),
    response("The transfer coding identity", f"Transfer-Encoding: identity\r\n{LENGTH}"),
    response("Two equal lengths", f"{LENGTH}\r\n{LENGTH}"),
    response("Two different lengths", f"Content-Length: 4\r\n{LENGTH}"),
    response("A length that is not a number", "Content-Length: five"),
    response("More data than the length", LENGTH, body="hello, world"),
    response("No content, with a length", f"A: b\r\n{LENGTH}", "A: b", start="HTTP/1.1 204 No Content"),
    response("Not modified, with a length", f"A: b\r\n{LENGTH}", "A: b", "", "HTTP/1.1 304 Not Modified"),
    response("An empty header", "X-Empty:", "X-Empty:"),
    response("Latin-1 in a header", "X-Name: \xe4", "X-Name: \xe4"),
    response("A separator such as `[` in a header's name", "X[0]: a", "X[0]: a"),
    response("A control character in a header's value", "X-Name: a\x01b", "X-Name: a"),
    response("A line without a colon", "Oops\r\nA: b", "A: b"),
    response("A space before a header's colon, or a folded header", "X-Name : a\r\n b", "X-Name: a b"),
    Case("Line ends without CR", f"HTTP/1.1 200 OK\n{LENGTH}\n\nhello", "hello"),
    Case("No status line (HTTP/0.9)", "hello, world", "hello"),
]


def read_chunks(stream: BufferedIOBase) -> bytes:
    body = b""
    while size := int(stream.readline() or b"0", 16):
        body += stream.read(size + 2)[:size]
    while stream.readline().strip():
        pass
    return body


class Application(socketserver.StreamRequestHandler):
    """Sends the response that /response/INDEX selects, and echoes other requests."""

    def handle(self) -> None:
        lines = list(iter(lambda: self.rfile.readline().rstrip(b"\r\n"), b""))
        if not lines:
            return
        if lines[0].startswith(b"GET /response/"):
            self.wfile.write(RESPONSES[int(lines[0].split()[1].split(b"/")[2])].message.encode("latin-1"))
            return

        headers = dict(line.lower().partition(b": ")[::2] for line in lines[1:])
        is_chunked = b"transfer-encoding" in headers
        body = read_chunks(self.rfile) if is_chunked else self.rfile.read(int(headers.get(b"content-length", 0)))
        echo = b"\r\n".join([*lines, body])
        self.wfile.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b" % (len(echo), echo))


class SlowStream(socketserver.StreamRequestHandler):
    """Sends its HTTP/2 response headers after 70 seconds, as grpcio does before a late first message."""

    def handle(self) -> None:
        if self.rfile.read(24).startswith(b"PRI"):
            # SETTINGS and their acknowledgment, then HEADERS with status 200 that end stream 1.
            self.wfile.write(bytes.fromhex("000000 04 00 00000000 000000 04 01 00000000"))
            time.sleep(70)
            self.wfile.write(bytes.fromhex("000001 01 05 00000001 88"))
            self.rfile.read()


def outcome(case: Case, received: bytes) -> str:
    text = received.decode("latin-1")
    status = text[9:12] if text.startswith("HTTP/") else case.status
    if not text or status != case.status:
        return status if text else "No response"
    return "Forwarded" if case.marker.lower() in text.lower() else "Forwarded without it"


def exchange(port: int, message: str) -> bytes:
    received = b""
    with socket.create_connection(("127.0.0.1", port), timeout=60) as client:
        client.sendall(message.encode("latin-1"))
        try:
            while data := client.recv(1 << 16):
                received += data
        except ConnectionResetError:
            # A proxy may close the connection before it has read a request that it refuses.
            pass
    return received


def exchange_http2(port: int, case: Case) -> bytes:
    path = case.marker.split()[1]
    curl = ["curl", "-sig", "--path-as-is", "--http2-prior-knowledge", "--noproxy", "*", "-H", "Host: a.test"]
    received = subprocess.run([*curl, f"http://127.0.0.1:{port}{path}"], capture_output=True).stdout
    return received.replace(b"HTTP/2 ", b"HTTP/2.0 ", 1)


def compare(nginx: int, ingress: int) -> None:
    def report(kind: str, case: Case, received: list[bytes]) -> None:
        first, second = (outcome(case, data) for data in received)
        # Two proxies that cannot reach the application would agree on everything.
        assert case not in TARGETS or first == "Forwarded", received
        if first != second:
            print(f"| {kind} | {case.name} | {first} | {second} |")

    for case in REQUESTS:
        report("Request", case, [exchange(port, case.message) for port in (nginx, ingress)])
    for case in TARGETS:
        # nginx needs another port for HTTP/2 without TLS.
        report("HTTP/2 request", case, [exchange_http2(port, case) for port in (nginx + 1, ingress)])
    for index, case in enumerate(RESPONSES):
        message = request(f"GET /response/{index} HTTP/1.1")
        report("Response", case, [exchange(port, message) for port in (nginx, ingress)])


if sys.argv[1] == "serve":
    threading.Thread(target=socketserver.ThreadingTCPServer(("", 9000), SlowStream).serve_forever).start()
    socketserver.ThreadingTCPServer(("", 8000), Application).serve_forever()
else:
    compare(int(sys.argv[2]), int(sys.argv[3]))
