"""Sends GET requests to the local ingress. After each line of input, waits for 20 more responses
per client, and prints the errors or else the seconds that the slowest request took."""

import http.client
import sys
import threading
import time

TARGETS = [(host, path) for host in ("h1.test", "h2.test") for path in ("/", "/slow", "/slow")] * 2
counts, seconds, errors = [0] * len(TARGETS), [], []


def client(index, host, path):
    while True:
        start = time.monotonic()
        try:
            connection = http.client.HTTPConnection("127.0.0.1", timeout=10)
            connection.request("GET", path, headers={"Host": host})
            status = connection.getresponse().status
            connection.close()
            assert status == 200, status
        except Exception as error:
            errors.append(f"{host}{path}: {error!r}")
        seconds.append(time.monotonic() - start)
        counts[index] += 1
        time.sleep(0.05)


def observe():
    goals = [count + 20 for count in counts]
    while any(count < goal for count, goal in zip(counts, goals)):
        time.sleep(0.05)
    report = errors[:3] or max(seconds)
    errors.clear()
    seconds.clear()
    return report


for index, target in enumerate(TARGETS):
    threading.Thread(target=client, args=(index, *target), daemon=True).start()
is_ready = any(isinstance(observe(), float) for _ in range(10))
print("ready" if is_ready else observe(), flush=True)
for _ in sys.stdin:
    print(observe(), flush=True)
