"""Scenarios for the guarantee: one node is lost, and no write is."""

import contextlib
import subprocess
import threading
import time

from clients import MARKER, Postgres
from lab import say
from nodes import Failure, Guest, until
from stack import DATABASES

POWER_CUT = Guest.cut_power, Guest.boot
PARTITION = Guest.isolate, Guest.reconnect


def fail_over(stack, fault, repair):
    """Takes the primary away until its replacement serves. Returns the pauses of the writers."""
    primary, standby = stack.roles()
    with stack.available(f"{fault.__name__} {primary}") as pauses:
        fault(primary)
        stack.wait_for("DEGRADED", on=standby)
    repair(primary)
    stack.settle()
    return pauses


def ten_faults(lab, stack):
    """The guests are two of three managers, so each fault takes a manager and both databases."""
    with lab.guests_as_managers():
        stack.settle()
        for fault in ([POWER_CUT] * 2 + [PARTITION] * 2) * 2 + [POWER_CUT, PARTITION]:
            fail_over(stack, *fault)


def capture(lab, stack):
    """No block is sent in plaintext, even without the overlay's routes."""
    primary, standby = stack.roles()
    marker, path = "".join(MARKER), lab.dir / "capture"

    def captured(action):
        with open(path, "wb") as file:
            tcpdump = subprocess.Popen(["tcpdump", "--immediate-mode", "-B65536", "-Uni", primary.name, "-w-"],
                                       stdout=file, stderr=subprocess.PIPE)
        with tcpdump:
            try:
                assert b"listening" in tcpdump.stderr.readline()
                action()
                stack.keeps_writing(3)
            finally:
                tcpdump.terminate()
        return path.read_bytes()

    def send_block():
        block = f"grep -h -o -m1 {marker} /var/lib/shoal/volumes/{stack.name}_sqlite/_data/db* | head -c 999"
        primary.sh(f"{block} | nc -w1 {standby.address} 2377", check=False)

    def remove_routes():
        stack.keeps_writing(5)
        primary.kill_agent()
        routes = primary.sh("ip route show root 169.254.192.0/19 type unicast")
        assert routes.strip(), "the overlay has no route"
        primary.sh("ip route flush root 169.254.192.0/19 type unicast")
        until("DRBD has lost its peer", lambda: "cs:Connected" not in primary.sh("cat /proc/drbd"))
        primary.start_agent()
        stack.wait_for_writes()
        stack.settle()

    assert marker.encode() in captured(send_block), "the capture misses a block that is sent in plaintext"
    packets = captured(remove_routes)
    say(f"  captured {len(packets)} bytes")
    assert len(packets) > 500_000, "the capture misses the replication"
    assert marker.encode() not in packets, "a block was sent in plaintext"


def stale_reads(lab, stack):
    """A primary that only clients can reach stops serving reads in time, even without its agent."""
    primary, standby = stack.roles()
    reads = []

    def read():
        with contextlib.suppress(Failure, OSError), Postgres(primary.address, Postgres.PORT) as connection:
            while connection.query("select 1"):
                reads.append(time.monotonic())
                time.sleep(0.05)

    threading.Thread(target=read, daemon=True).start()
    until("the primary serves reads", lambda: reads)
    primary.kill_agent()
    lab.block(f"iifname {primary}", f"oifname {primary}")
    cut = time.monotonic()
    until("the standby is promoted", lambda: "ro:Primary" in standby.sh("cat /proc/drbd"), interval=0.2)
    promoted = time.monotonic()
    stack.wait_for("DEGRADED", on=standby)
    lab.block()
    stack.wait_for_writes()
    primary.start_agent()
    stack.settle()
    say(f"  last read after {reads[-1] - cut:.1f} s, promotion after {promoted - cut:.1f} s")
    assert cut < reads[-1] < promoted - 1


def paused_primary(_, stack):
    # The guest's clock keeps running, so its watchdog would report a long pause as a kernel bug.
    primary, _ = stack.roles()
    primary.sh("echo 0 > /proc/sys/kernel/soft_watchdog")
    fail_over(stack, Guest.pause, Guest.resume)
    primary.sh("echo 1 > /proc/sys/kernel/soft_watchdog")


def quick_reboot(_, stack):
    """The primary returns while the failover is under way."""
    primary, _ = stack.roles()
    with stack.available("reboot"):
        primary.cut_power()
        primary.boot()


WORKLOAD = DATABASES
SCENARIOS = [stale_reads, paused_primary, quick_reboot, capture, ten_faults]
