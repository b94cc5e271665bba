"""dns_api.py KNSUPDATE KEY GATE: a DNS webhook, and a mock of Cloudflare's API, in front of Knot.

While the file GATE exists, the webhook creates records but does not respond.
"""
import base64
import http.server
import json
import os
import socketserver
import subprocess
import sys
import time
import uuid
from urllib.parse import parse_qsl, urlsplit

KNSUPDATE, KEY, GATE = sys.argv[1:]
RECORDS = {"foreign": {"name": "_acme-challenge.cf.example.com", "content": '"foreign"'}}


def update(action, name, content):
    script = f"server 127.0.0.1\nzone example.com.\n{action} {name} 1 TXT {content}\nsend\n"
    subprocess.run([KNSUPDATE, "-y", KEY], input=script, text=True, check=True)


class Handler(http.server.BaseHTTPRequestHandler):
    def webhook(self, body):
        if self.headers["Authorization"] != "Basic " + base64.b64encode(b"ann:hunter2").decode():
            return 401, {}
        action = {"/hook/present": "add", "/hook/cleanup": "del"}[self.path]
        update(action, body["fqdn"], f'"{body["value"]}"')
        while action == "add" and os.path.exists(GATE):
            time.sleep(0.1)
        return 200, {}

    def cloudflare(self, body):
        if self.headers["Authorization"] != "Bearer hunter2":
            return 403, {"success": False, "errors": [{"message": "Invalid access token"}]}
        url = urlsplit(self.path)
        name = dict(parse_qsl(url.query)).get("name")
        match [self.command, *url.path.split("/")[2:]]:
            case ["GET", "zones"]:
                # A token for a single zone (certbot/certbot#7583).
                if name != "example.com":
                    return 403, {"success": False, "errors": [{"code": 0, "message": "denied"}]}
                result = [{"id": "z", "name": name, "status": "active"}]
            case ["GET", "zones", "z", "dns_records"]:
                result = [{"id": id, **record} for id, record in RECORDS.items() if record["name"] == name]
            case ["POST", "zones", "z", "dns_records"]:
                result = RECORDS[uuid.uuid4().hex] = body
                update("add", body["name"] + ".", body["content"])
            case ["DELETE", "zones", "z", "dns_records", id]:
                result = RECORDS.pop(id)
                update("del", result["name"] + ".", result["content"])
        return 200, {"success": True, "errors": [], "result": result}

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}")
        status, reply = (self.webhook if self.path.startswith("/hook") else self.cloudflare)(body)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(reply).encode())

    do_GET = do_DELETE = do_POST


socketserver.ThreadingTCPServer(("", 8080), Handler).serve_forever()
