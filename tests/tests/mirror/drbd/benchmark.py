"""Measures failovers, comparisons, and pgbench on a mirror and on DRBD that is set up by hand."""

import json
import os
import re
import time

from clients import Postgres
from copies import VOLUMES
from guarantee import PARTITION, POWER_CUT, fail_over
from lab import each, say
from nodes import Guest, until
from stack import DATABASES, LEDGER, Stack, verification_result

# Size of the volume whose copies are compared, and of its data. A comparison also reads the free space.
COMPARED_BYTES = 512 << 20
COMPARED_DATA_MIB = 32
# Default numbers of samples. Timeouts determine a failover, and the recovery from one takes minutes.
PGBENCH_RUNS = 3
FAILOVER_RUNS = 1
# DRBD's defaults on loop files.
PLAIN_DRBD = """set -e
cd {volumes}; fallocate -l 160M .plain; fallocate -l 4M .plain-metadata
data=$(losetup --find --show --direct-io=on .plain)
metadata=$(losetup --find --show --direct-io=on .plain-metadata)
drbdmeta --force 0 v08 $metadata flex-external create-md
drbdsetup new-resource plain; drbdsetup new-minor plain 0 0
drbdsetup attach 0 $data $metadata flexible
"""
REMOVE_PLAIN_DRBD = f"""rm /run/plain-link; umount /plain; drbdsetup down plain
for file in {VOLUMES}/.plain*; do losetup -d $(losetup -nO NAME -j $file); rm $file; done"""


def connect(guests, encrypted):
    """Connects plain DRBD in plaintext, or through the overlay that the mirror uses."""
    overlay = lambda guest: re.search(r"_this_host {\s*address\s+ipv4 (169[\d.]+)", guest.sh("drbdsetup show all"))[1]
    ends = [f"{overlay(guest) if encrypted else guest.address}:7789" for guest in guests]
    for guest in guests:
        guest.sh("[ ! -e /run/plain-link ] || drbdsetup disconnect $(cat /run/plain-link)")
    for guest, link in zip(guests, (" ".join(ends), " ".join(ends[::-1]))):
        guest.sh(f"echo {link} >/run/plain-link; drbdsetup connect plain {link} --protocol=C --connect-int=2")
    until("DRBD connects", lambda: "Connected" in guests[0].sh("drbdsetup cstate 0"))


def transactions_per_second(lab, runs):
    mirror = Stack(lab, "bench", [Postgres], port_offset=1)
    mirror.deploy()
    mirror.wait_for("PROTECTED")
    primary, standby = mirror.roles()
    try:
        each(lab.guests, lambda guest: guest.sh(PLAIN_DRBD.format(volumes=VOLUMES)))
        connect((primary, standby), encrypted=False)
        # The cluster remembers the node and the contents of a host path, so each run needs its own.
        path = f"/plain/{os.getpid()}"
        primary.sh(f"""set -e; drbdsetup new-current-uuid 0 --clear-bitmap; drbdsetup primary 0
            mkfs.ext4 -q -b 4096 -E nodiscard,lazy_itable_init=0 /dev/drbd0
            mkdir -p /plain; mount /dev/drbd0 /plain; mkdir {path}; chown 998 {path}""")
        lab.ctl("stack deploy --timeout 60s -f - plain", input=json.dumps({"services": {"postgres": {
            **Postgres.SERVICE,
            "command": f"sh -c 'cp -a {Postgres.PATH}/data /plain/ && exec /start -D /plain/data'",
            "volumes": [f"{path}:/plain"],
            "deploy": {"placement": {"constraints": [f"node.hostname == {primary}"]}},
        }}}))
        rates = {"mirror": [], "plain": [], "encrypted": []}
        for name in "bench", "plain":
            say(f"  loading {name}")
            until("pgbench has its tables", lambda: lab.ctl(f"exec {name}_postgres pgbench -h /tmp -i"))
            # Neither the load's writeback nor QEMU's first translation belongs in a sample.
            lab.ctl(f"exec {name}_postgres pgbench -h /tmp -c 4 -T 5")
            primary.sh("sync")
        for run in range(runs):
            for name in sorted(rates, reverse=run % 2):
                if name != "mirror":
                    connect((primary, standby), encrypted=name == "encrypted")
                stack = "bench" if name == "mirror" else "plain"
                output = lab.ctl(f"exec {stack}_postgres pgbench -h /tmp -c 4 -T 10")
                rates[name].append(float(re.search(r"tps = ([\d.]+)", output)[1]))
            say(f"  transactions per second: {rates}")
        mirror.wait_for("PROTECTED", on=primary, timeout=0)
        return rates
    finally:
        lab.ctl("stack rm --force plain", check=False)
        each(lab.guests, lambda guest: guest.sh(REMOVE_PLAIN_DRBD, check=False))
        mirror.remove()


def databases(lab):
    """Returns the samples of pgbench and of the failovers."""
    runs = int(os.environ.get("SHOAL_BENCH_RUNS", "0"))
    stack = Stack(lab, "app", DATABASES.kinds)
    stack.start()
    samples = transactions_per_second(lab, runs or PGBENCH_RUNS)

    with stack.writing():
        stack.settle()
        stack.move(stack.roles()[0])
        stack.settle()
        for _ in range(runs or FAILOVER_RUNS):
            for name, fault in ("power", POWER_CUT), ("partition", PARTITION):
                samples.setdefault(name, []).append(fail_over(stack, *fault)["postgres"])
    return samples


def return_of_standby(lab, stack, stop):
    """Reboots the standby. Returns the seconds from its agent's start to protection, and the bytes sent."""
    primary, standby = stack.roles()
    stop(standby)
    stack.wait_for("DEGRADED", on=primary)
    standby.power_on()

    with lab.traffic() as sent_bytes:
        start = time.monotonic()
        standby.start_agent()
        stack.wait_for("PROTECTED")
        return round(time.monotonic() - start, 1), sent_bytes()


def comparisons(lab):
    """Returns one sample of each reboot, and of the traffic of each comparison. They take minutes."""
    stack = Stack(lab, "app", LEDGER.kinds)
    stack.start(size=f"{COMPARED_BYTES >> 20}m")
    with stack.writing():
        stack.writers[0].fill(COMPARED_DATA_MIB)

    clean_seconds, _ = return_of_standby(lab, stack, Guest.shut_down)
    say(f"  protected {clean_seconds} s after a clean reboot")
    unclean_seconds, resync_bytes = return_of_standby(lab, stack, Guest.cut_power)
    say(f"  protected {unclean_seconds} s after a power cut; sent {resync_bytes} bytes")

    with lab.traffic() as sent_bytes:
        assert verification_result(stack.verify()) == "EQUAL"
        verification_bytes = sent_bytes()
    say(f"  the verification sent {verification_bytes} bytes")

    stack.compare_copies()
    return {
        "clean_reboot": [clean_seconds],
        "unclean_reboot": [unclean_seconds],
        "resync_traffic": [100 * resync_bytes / COMPARED_BYTES],
        "verification_traffic": [100 * verification_bytes / COMPARED_BYTES],
    }


BENCHMARKS = {"benchmark": [databases, comparisons], "benchmark_comparisons": [comparisons]}


def measure(lab, names):
    """Prints a line with the samples of each figure, for each of the names that is a benchmark."""
    for name in filter(BENCHMARKS.get, names):
        samples = {}
        for part in BENCHMARKS[name]:
            samples.update(part(lab))
        print("samples:", json.dumps(samples), flush=True)
