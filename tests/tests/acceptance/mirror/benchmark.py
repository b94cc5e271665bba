"""Measures failovers, and pgbench on a mirror and on DRBD that is set up by hand."""

import json
import os
import re

from clients import Postgres
from guarantee import PARTITION, POWER_CUT, fail_over
from lab import each, say
from nodes import until
from stack import VOLUMES, Stack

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
            "image": "database",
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


def measure(lab, stack):
    """Prints a line with the samples of each figure."""
    runs = int(os.environ.get("SHOAL_BENCH_RUNS", 3))
    samples = transactions_per_second(lab, runs)
    with stack.writing():
        stack.settle()
        stack.move(stack.roles()[0])
        stack.settle()
        for _ in range(runs):
            for name, fault in ("power", POWER_CUT), ("partition", PARTITION):
                samples.setdefault(name, []).append(fail_over(stack, *fault)["postgres"])
    print("samples:", json.dumps(samples), flush=True)
