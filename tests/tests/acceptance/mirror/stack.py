"""A stack of databases on mirrored volumes, with a writer for each."""

import contextlib
import json
import time

from clients import Sqlite, Writer
from lab import each, say
from nodes import until

VOLUMES = "/var/lib/shoal/volumes"
# Seconds within which a service is back after any single fault, without the database's recovery.
MAX_OUTAGE = 30


def protection(record):
    return record.get("mirrorStatus", {}).get("protection", "").removeprefix("VOLUME_PROTECTION_")


class Stack:
    def __init__(self, lab, name, kinds, port_offset=0):
        self.lab, self.name = lab, name
        self.writers = [Writer(kind, kind.PORT + port_offset) for kind in kinds]
        self.volumes = [f"{name}_{writer.name}" for writer in self.writers]

    def deploy(self, flags="", size=None, mirrored=True, **options):
        file = {"services": {}, "volumes": {}}
        for writer in self.writers:
            file["volumes"][writer.name] = {"x-shoal-mirror": size or writer.kind.SIZE} if mirrored else {}
            file["services"][writer.name] = {
                **writer.kind.SERVICE,
                "image": "database",
                "ports": [f"{writer.port}:{writer.kind.PORT}"],
                "volumes": [f"{writer.name}:{writer.kind.PATH}"],
                "deploy": {
                    "placement": {"constraints": ["node.labels.guest == true"]},
                    # A failover must not depend on the restart policy.
                    "restart_policy": {"condition": "none" if writer.kind is Sqlite else "any"},
                },
            }
        path = self.lab.dir / f"{self.name}.yml"
        path.write_text(json.dumps(file))
        return self.lab.ctl(f"stack deploy -f {path} {flags} {self.name}", **options)

    @contextlib.contextmanager
    def writing(self):
        each(self.writers, Writer.start)
        try:
            self.wait_for_writes()
            yield
        finally:
            for writer in self.writers:
                writer.stopped.set()

    def remove(self):
        """Removes the stack, and checks that both copies of its volumes are deleted."""
        ids = [record["mirror"]["id"] for record in self.records() if "mirror" in record]
        self.lab.ctl(f"stack rm --volumes --force {self.name}")
        for guest in self.lab.guests:
            until(f"{guest} has deleted its copies", lambda: guest.sh(f"ls {VOLUMES}/.mirrors; losetup"),
                  lambda listed: not any(one in listed for one in ids))

    def records(self):
        listed = self.lab.ctl("volume ls --all-nodes --format api")
        # Warnings may surround the list.
        records, _ = json.JSONDecoder().raw_decode(listed[listed.index("["):])
        return [record for record in records if record["name"] in self.volumes]

    def wait_for(self, wanted, on=None, timeout=180):
        """Waits until all volumes have a protection state, and optionally a primary."""
        def holds(records):
            return records and all(protection(one) == wanted and (not on or one["nodeName"] == on.name)
                                   for one in records)

        # A resync yields to the writers, so its duration depends on the speed of the emulation.
        def synced(records):
            return sum(100 if protection(one) == wanted else one.get("mirrorStatus", {}).get("resyncPercent", 0)
                       for one in records)

        return until(f"{self.name} is {wanted} on {on or 'any node'}", self.records, holds, timeout, 1, synced)

    def roles(self):
        """Returns the primary and the standby of the first volume."""
        primary = self.records()[0]["nodeName"]
        return sorted(self.lab.guests, key=lambda guest: guest.name != primary)

    def move(self, node):
        for record in self.records():
            if record["nodeName"] != node.name:
                self.lab.ctl(f"volume move {record['name']} --to {node}")

    def wait_for_writes(self):
        each(self.writers, Writer.wait)

    def settle(self):
        """Waits until the stack is protected and serves, and checks that no write was lost."""
        self.lab.wait_for_nodes()
        self.wait_for("PROTECTED")
        self.wait_for_writes()
        each(self.writers, Writer.verify)

    @contextlib.contextmanager
    def available(self, event, limit=MAX_OUTAGE):
        """Checks that writes pause for at most `limit` seconds. Yields the pauses by database."""
        start, pauses = time.monotonic(), {}
        yield pauses
        self.wait_for_writes()
        pauses.update({writer.name: round(writer.longest_pause(start), 1) for writer in self.writers})
        say(f"  {event}: longest pauses in seconds: {pauses}")
        each(self.writers, Writer.verify)
        for writer in self.writers:
            assert pauses[writer.name] <= limit + writer.kind.RECOVERY, f"{event}: {pauses}"

    @contextlib.contextmanager
    def not_restarted(self):
        """Checks that the databases' processes survive."""
        def identities():
            # Each task has its own host name.
            return [writer.query("select readfile('/etc/hostname')" if writer.kind is Sqlite
                                 else "select pg_postmaster_start_time()") for writer in self.writers]

        before = identities()
        yield
        self.settle()
        assert identities() == before, "a database was restarted"

    def keeps_writing(self, seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.wait_for_writes()

    def stays_silent(self, seconds):
        """Checks that no new write is acknowledged for some time."""
        start = time.monotonic()
        time.sleep(seconds)
        assert not any(writer.since(start) for writer in self.writers), "a write was acknowledged"

    def compare_copies(self):
        """Checks that the two backing files of each volume are equal."""
        for record in self.records():
            primary, path = self.lab.nodes[record["nodeName"]], f"{VOLUMES}/.mirrors/{record['mirror']['id']}"
            primary.sh(f"fsfreeze --freeze {path}/mnt")
            try:
                script = f"dd if={path}/data.img iflag=direct bs=1M status=none | md5sum"
                sums = each(self.lab.guests, lambda guest: guest.sh(f"test -s {path}/data.img && {script}"))
            finally:
                primary.sh(f"fsfreeze --unfreeze {path}/mnt")
            assert sums[0] == sums[1], f"the copies of {record['name']} differ"


@contextlib.contextmanager
def scratch_stack(lab, name, **options):
    """Runs another SQLite database with its writer."""
    stack = Stack(lab, name, [Sqlite], port_offset=1)
    try:
        stack.deploy(**options)
        with stack.writing():
            yield stack
    finally:
        stack.remove()
