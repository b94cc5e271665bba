"""client.py CA_FILE JOURNAL ADDRESS...: writes unique keys through the ingress of each node.

Appends "ok KEY START_TIME VERSION" or "failed KEY START_TIME REASON" to the journal.
A key starts with the node's index.
"""

import itertools
import socket
import ssl
import sys
import threading
import time
from http.client import HTTPConnection, HTTPException

tls = ssl.create_default_context(cafile=sys.argv[1])
journal = open(sys.argv[2], "ab", buffering=0)


def write(node, address):
    connection = HTTPConnection("soak.lan")
    for number in itertools.count():
        key, started = f"{node}-{number}", time.time()
        try:
            if not connection.sock:
                plain = socket.create_connection((address, 443), timeout=10)
                connection.sock = tls.wrap_socket(plain, server_hostname="soak.lan")
            connection.request("POST", f"/{key}")
            response = connection.getresponse()
            body = response.read()
            if response.status != 204:
                raise HTTPException(response.status, body[-200:])
            line = f"ok {key} {started:.3f} {response.getheader('Version')}"
        except (OSError, HTTPException) as error:
            line = f"failed {key} {started:.3f} {error!r}"
            connection.close()
        journal.write(f"{line}\n".encode())
        if number % 20 == 0:
            connection.close()
        time.sleep(0.25)


for target in enumerate(sys.argv[3:]):
    threading.Thread(target=write, args=target).start()
