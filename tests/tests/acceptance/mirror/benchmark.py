"""Measures failovers, and pgbench on a mirror and on DRBD that is set up by hand."""

import json
import os
import re

from clients import Postgres
from guarantee import PARTITION, POWER_CUT, fail_over
from lab import each, say
from nodes import until
from stack import VOLUMES, Stack

# DRBD's defaults on loop files, in plaintext between the nodes' own addresses.
PLAIN_DRBD = """set -e
cd {volumes}; fallocate -l 160M .plain; fallocate -l 4M .plain-metadata
data=$(losetup --find --show --direct-io=on .plain)
metadata=$(losetup --find --show --direct-io=on .plain-metadata)
drbdmeta --force 0 v08 $metadata flex-external create-md
drbdsetup new-resource plain; drbdsetup new-minor plain 0 0
drbdsetup attach 0 $data $metadata flexible
drbdsetup connect plain {local}:7789 {peer}:7789 --protocol=C
"""
REMOVE_PLAIN_DRBD = f"""umount /plain; drbdsetup down plain
for file in {VOLUMES}/.plain*; do losetup -d $(losetup -nO NAME -j $file); rm $file; done"""


def transactions_per_second(lab, runs):
    mirror = Stack(lab, "bench", [Postgres], port_offset=1)
    mirror.deploy()
    mirror.wait_for("PROTECTED")
    primary, standby = mirror.roles()
    try:
        for local, peer in (primary, standby), (standby, primary):
            local.sh(PLAIN_DRBD.format(volumes=VOLUMES, local=local.address, peer=peer.address))
        until("DRBD connects", lambda: "Connected" in primary.sh("drbdsetup cstate 0"))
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
        rates = {"bench": [], "plain": []}
        for name in rates:
            say(f"  loading {name}")
            until("pgbench has its tables", lambda: lab.ctl(f"exec {name}_postgres pgbench -h /tmp -i"))
            # Neither the load's writeback nor QEMU's first translation belongs in a sample.
            lab.ctl(f"exec {name}_postgres pgbench -h /tmp -c 4 -T 5")
            primary.sh("sync")
        for run in range(runs):
            for name in sorted(rates, reverse=run % 2):
                output = lab.ctl(f"exec {name}_postgres pgbench -h /tmp -c 4 -T 10")
                rates[name].append(float(re.search(r"tps = ([\d.]+)", output)[1]))
            say(f"  transactions per second: {rates}")
        mirror.wait_for("PROTECTED", on=primary, timeout=0)
        return {"mirror": rates["bench"], "plain": rates["plain"]}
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
