"""Usage: django_client.py CA NODE

Sends GET and POST requests on four connections until its input ends. Prints an empty line after the first
outcome, and at the end the number of each outcome as JSON."""

import collections
import http.client
import json
import socket
import ssl
import sys
import threading

TLS = ssl.create_default_context(cafile=sys.argv[1])


class Connection(http.client.HTTPConnection):
    def connect(self):
        plain = socket.create_connection((self.host, 443), timeout=60)
        self.sock = TLS.wrap_socket(plain, server_hostname="shop.lan")


def run(method):
    connection = Connection(sys.argv[2])
    while not done.wait(0.01):
        try:
            connection.request(method, "/", headers={"Host": "shop.lan"})
            response = connection.getresponse()
            body = response.read().decode()
            outcomes.append(body if response.status == 200 else f"{method}: status {response.status}")
        except (OSError, http.client.HTTPException) as error:
            outcomes.append(f"{method}: {error!r}")
            connection.close()
        started.set()


outcomes, started, done = [], threading.Event(), threading.Event()
threads = [threading.Thread(target=run, args=[method]) for method in ["GET", "POST"] * 2]
for thread in threads:
    thread.start()
started.wait()
print(flush=True)
sys.stdin.read()
done.set()
for thread in threads:
    thread.join()
print(json.dumps(collections.Counter(outcomes)))
