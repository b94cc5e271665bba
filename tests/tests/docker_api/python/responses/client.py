"""Sends raw requests to a Docker socket and keeps the responses."""

import base64
import http.client
import io
import json
import socket
import tarfile
import time
import urllib.parse

TIMEOUT_SECONDS = 90
ARCHIVE_TYPES = ["application/x-tar", "application/octet-stream"]


def archive(files):
    """Returns a reproducible tar archive. A value is the content, or a symlink's target as text."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.mode = 0o755
            if isinstance(content, str):
                entry.type, entry.linkname, content = tarfile.SYMTYPE, content, b""
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return data.getvalue()


def filters(**values):
    """Returns the query parameter for filters with one value each."""
    return "filters=" + urllib.parse.quote(json.dumps({k: [v] for k, v in values.items()}))


class Client:
    def __init__(self, path):
        self.path = path
        self.responses = {}

    def send(self, request, body=None, headers=None, lines=False):
        """Sends `METHOD PATH`. With `lines`, the response is a stream of JSON values."""
        method, path = request.split()
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(TIMEOUT_SECONDS)
        connection.sock.connect(self.path)
        headers = dict(headers or {})
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body), "application/json"
        connection.request(method, "/v1.51" + path, body, headers)
        response = connection.getresponse()
        data, kind = response.read(), response.getheader("Content-Type")
        connection.close()
        answer = {"status": response.status}
        if stat := response.getheader("X-Docker-Container-Path-Stat"):
            answer["stat"] = json.loads(base64.b64decode(stat))
        if path == "/_ping":
            names = ["Api-Version", "Builder-Version", "Ostype", "Swarm", "Cache-Control", "Pragma"]
            answer["headers"] = {name: response.getheader(name) for name in names}
        if data:
            answer["type"] = kind
            if kind != "application/json":
                answer["body"] = data if kind in ARCHIVE_TYPES else data.decode()
            elif lines and response.status == 200:
                answer["body"] = [json.loads(line) for line in data.splitlines()]
            else:
                answer["body"] = json.loads(data)
        return answer

    def __call__(self, name, request, body=None, headers=None, select=None):
        """Keeps the response as `name`, and returns its body.

        `select` picks the messages of a stream that do not depend on timing.
        """
        assert name not in self.responses, name
        answer = self.send(request, body, headers, lines=bool(select))
        if select and answer["status"] == 200:
            answer["body"] = select(answer.get("body", []))
        self.responses[name] = json.loads(json.dumps(answer, default=lambda _: "<archive>"))
        return answer.get("body")

    def until(self, request, condition):
        """Repeats a request until its body meets the condition, and returns the body."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition(body := self.send(request).get("body")):
            assert time.monotonic() < deadline, f"timeout: {request}: {body}"
            time.sleep(0.05)
        return body
