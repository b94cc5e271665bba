"""Serves the repositories in DIR/repos with `git http-backend`: git_server.py DIR ADDRESS TOKEN."""

import base64
import http.server
import json
import os
import ssl
import subprocess
import sys
import threading

DIR, ADDRESS, TOKEN = sys.argv[1:]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, query = self.path.partition("?")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        credentials = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic "))
        if path.startswith("/private/") and not credentials.endswith(b":" + TOKEN.encode()):
            self.send_response(401)
            self.send_header("WWW-Authenticate", 'Basic realm="git"')
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        if "/info/lfs/" in path or path.startswith("/storage/"):
            self.serve_lfs(path, body)
            return
        environment = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": f"{DIR}/repos",
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "PATH_INFO": path.removeprefix("/private"),
            "QUERY_STRING": query,
            "REQUEST_METHOD": self.command,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
        }
        backend = subprocess.run(["git", "http-backend"], input=body, env=environment, capture_output=True)
        head, _, content = backend.stdout.partition(b"\r\n\r\n")
        headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
        self.send_response(int(headers.pop("Status", "200")[:3]))
        for header in {**headers, "Content-Length": len(content)}.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(content)

    do_POST = do_GET

    def serve_lfs(self, path, body):
        """Redirects each download to another origin, as GitLab does with object storage."""
        base, _, name = path.rpartition("/")
        status, headers, content = 200, {}, b""
        if name == "batch":
            objects = json.loads(body)["objects"]
            for item in objects:
                item["actions"] = {"download": {"href": f"https://{ADDRESS}{base}/{item['oid']}"}}
            content = json.dumps({"objects": objects}).encode()
        elif base != "/storage":
            status, headers = 302, {"Location": f"http://{ADDRESS}/storage/{name}"}
        elif "Authorization" in self.headers:
            status = 400
        else:
            with open(f"{DIR}/{name}", "rb") as file:
                content = file.read()
        self.send_response(status)
        for header in {**headers, "Content-Length": len(content)}.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(content)

    def log_request(self, code):
        print(self.command, self.path, code, flush=True)


# The server would otherwise look up its own name, which waits for a DNS timeout.
http.server.socket.getfqdn = str
plain, secure = (http.server.ThreadingHTTPServer((ADDRESS, port), Handler) for port in (80, 443))
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(f"{DIR}/ca.pem", f"{DIR}/tls.key")
secure.socket = context.wrap_socket(secure.socket, server_side=True, do_handshake_on_connect=False)
threading.Thread(target=secure.serve_forever, daemon=True).start()
print("listening", flush=True)
plain.serve_forever()
