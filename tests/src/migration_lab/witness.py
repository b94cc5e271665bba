"""Tells UDP clients which engine runs it, and which engines have stopped it before."""

import fcntl
import os
import signal
import socket
import sys
from pathlib import Path

ENGINE = "docker" if "/shoal-docker-" in Path("/proc/self/mountinfo").read_text() else "shoal"
STOPS = Path("/anonymous/stops")


def stop(*_):
    """Makes changes that only the last pass of a migration can copy."""
    with STOPS.open("a") as file:
        file.write(f" {ENGINE}")
    for path in Path("/anonymous").glob("large*"):
        with path.open("r+b") as file:
            for offset in range(0, path.stat().st_size, 1 << 20):
                os.pwrite(file.fileno(), os.urandom(8192), offset)
    sys.exit()


signal.signal(signal.SIGTERM, stop)
try:
    fcntl.flock(os.open("/shared", os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    Path("/shared/second-writer").touch()
STOPS.touch()
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 7000))
if not Path(f"/shared/unhealthy-on-{ENGINE}").exists():
    Path("/dev/shm/ready").touch()
while True:
    _, client = server.recvfrom(1)
    server.sendto(f"{ENGINE}:{STOPS.read_text()}".encode(), client)
