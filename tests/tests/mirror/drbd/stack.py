"""A stack of services on mirrored volumes, with a writer for each."""

import contextlib
import json
import re
import time
from typing import NamedTuple

from clients import Ledger, Postgres, Sqlite, Writer
from copies import VOLUMES, Copy, differing_blocks
from lab import each, parse_list, say
from nodes import Guest, until

# Seconds within which a service is back after any single fault, without the database's recovery.
MAX_OUTAGE = 30
# Seconds between two listings of the volumes. Each makes the emulated agents measure their volumes.
POLL_INTERVAL = 3


class Workload(NamedTuple):
    """The services that a group of scenarios needs."""

    kinds: list
    # Whether the scenarios share one stack, because it takes long to start.
    is_reused: bool


DATABASES = Workload([Postgres, Sqlite], is_reused=True)
LEDGER = Workload([Ledger], is_reused=False)


def protection(record):
    return record.get("mirrorStatus", {}).get("protection", "").removeprefix("VOLUME_PROTECTION_")


def message(record):
    return record.get("mirrorStatus", {}).get("message", "")


def state(record: dict) -> str:
    return record["mirror"]["state"].removeprefix("MIRROR_STATE_")


def is_question(record: dict) -> bool:
    """Returns whether both copies have reported, and only an operator can choose between them."""
    return protection(record) == "WAITING" and "neither copy" in message(record)


def verification(record):
    return record["mirror"].get("verification", {})


def verification_result(record):
    return verification(record).get("result", "").removeprefix("MIRROR_VERIFICATION_RESULT_")


class Stack:
    def __init__(self, lab, name, kinds, port_offset=0):
        self.lab, self.name = lab, name
        self.writers = [Writer(kind, kind.PORT + port_offset) for kind in kinds]
        # One volume of each service. The service's other volumes follow it.
        self.leading_volumes = [f"{name}_{next(iter(kind.MOUNTS))}" for kind in kinds]
        self.volumes = [f"{name}_{volume}" for kind in kinds for volume in kind.MOUNTS]

    def deploy(self, flags="", size=None, mirrored=True, **options):
        """Deploys the stack. `size` applies to the volumes of the first service."""
        file = {"services": {}, "volumes": {}}
        for writer in self.writers:
            self.lab.import_image(writer.kind.SERVICE["image"])
            wanted = size if size and writer is self.writers[0] else writer.kind.SIZE
            for volume in writer.kind.MOUNTS:
                file["volumes"][volume] = {"x-shoal-mirror": wanted} if mirrored else {}
            file["services"][writer.name] = {
                **writer.kind.SERVICE,
                "ports": [f"{writer.port}:{writer.kind.PORT}"],
                "volumes": [f"{volume}:{path}" for volume, path in writer.kind.MOUNTS.items()],
                "deploy": {
                    "placement": {"constraints": ["node.labels.guest == true"]},
                    # A failover must not depend on the restart policy.
                    "restart_policy": {"condition": "none" if writer.kind is Sqlite else "any"},
                },
            }
        path = self.lab.dir / f"{self.name}.yml"
        path.write_text(json.dumps(file))
        return self.lab.ctl(f"stack deploy -f {path} {flags} {self.name}", **options)

    def start(self, **options):
        """Replaces any stack of this name, and waits until either guest can run the new one."""
        say("deploying")
        with self.lab.clean_logs():
            if self.name in self.lab.ctl("stack ls -q").split():
                self.remove()
            self.deploy(**options)
            self.wait_for("PROTECTED")
            for guest in self.lab.guests:
                for writer in self.writers:
                    self.lab.wait_for_image(guest, writer.kind.SERVICE["image"])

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
        records = parse_list(self.lab.ctl("volume ls --all-nodes --format api"))
        ids = [record["mirror"]["id"] for record in records
               if "mirror" in record and record["name"].startswith(f"{self.name}_")]
        self.lab.ctl(f"stack rm --volumes --force {self.name}")
        for guest in self.lab.guests:
            until(f"{guest} has deleted its copies", lambda: guest.sh(f"ls {VOLUMES}/.mirrors; losetup"),
                  lambda listed: not any(mirror in listed for mirror in ids))

    def records(self):
        records = parse_list(self.lab.ctl("volume ls --all-nodes --format api"))
        return [record for name in self.volumes for record in records if record["name"] == name]

    def wait_for(self, wanted, on=None, timeout=180):
        """Waits until all volumes have a protection state, and optionally a primary."""
        def holds(records):
            return records and all(protection(record) == wanted and (not on or record["nodeName"] == on.name)
                                   for record in records)

        # A resync yields to the writers, so its duration depends on the speed of the emulation.
        def synced(records):
            return sum(100 if protection(record) == wanted else record.get("mirrorStatus", {}).get("resyncPercent", 0)
                       for record in records)

        return until(f"{self.name} is {wanted} on {on or 'any node'}", self.records, holds, timeout, POLL_INTERVAL,
                     synced)

    def wait_for_state(self, wanted: str, timeout: int = 180) -> list[dict]:
        """Waits until the mirrors of all volumes are in a state of the protocol, and returns the records."""
        return until(f"the mirrors of {self.name} are {wanted}", self.records,
                     lambda records: {state(record) for record in records} == {wanted}, timeout, interval=1)

    def wait_for_devices(self, guest: Guest, pattern: str) -> None:
        """Waits until a guest's /proc/drbd matches a regular expression once for each volume."""
        until(f"the devices of {guest} show {pattern}", lambda: guest.sh("cat /proc/drbd"),
              lambda status: len(re.findall(pattern, status)) == len(self.volumes), timeout=300, interval=1)

    def wait_until(self, what, holds, **options):
        """Waits until the record of the stack's first volume satisfies `holds`, and returns it."""
        return until(what, lambda: self.records()[0], holds, interval=POLL_INTERVAL, **options)

    def roles(self):
        """Returns the primary and the standby of the first volume."""
        primary = self.records()[0]["nodeName"]
        return sorted(self.lab.guests, key=lambda guest: guest.name != primary)

    def move(self, node):
        # A move takes along the volumes that are used together.
        for _ in self.volumes:
            elsewhere = [record["name"] for record in self.records() if record["nodeName"] != node.name]
            if not elsewhere:
                return
            self.lab.ctl(f"volume move {elsewhere[0]} --to {node}")

    def verify(self):
        """Verifies the stack's first volume, and returns its record once it has the result."""
        previous = verification(self.records()[0]).get("finishedAt")
        self.lab.ctl(f"volume verify --detach {self.volumes[0]}")
        return self.wait_until(
            "the verification has finished", lambda record: verification(record).get("finishedAt") != previous,
            progress=lambda record: record["mirrorStatus"].get("verificationPercent", 0))

    def grow(self, mebibytes):
        """Grows the stack's only volume. Returns the seconds for which it was not protected."""
        def observe():
            (record,) = self.records()
            if protection(record) == "PROTECTED":
                protected.append(time.monotonic())
                return int(record["mirror"]["sizeBytes"]) == mebibytes << 20

        protected = [time.monotonic()]
        self.deploy("--detach", size=f"{mebibytes}m")
        until("the volume has grown and is protected", observe, interval=1)
        until("the filesystem has grown", self.filesystem_mebibytes, lambda size: 0.7 * mebibytes < size <= mebibytes)
        return max(after - before for before, after in zip(protected, protected[1:]))

    def filesystem_mebibytes(self):
        return int(self.roles()[0].sh(f"df -Pm {VOLUMES}/{self.volumes[0]}/_data/").split()[-5])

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
        """Checks that the services' processes survive."""
        def identities():
            return [writer.call(writer.kind.identity) for writer in self.writers]

        before = identities()
        yield
        self.settle()
        assert identities() == before, "a service was restarted"

    def keeps_writing(self, seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.wait_for_writes()

    def stays_silent(self, seconds):
        """Checks that no new write is acknowledged for some time."""
        start = time.monotonic()
        time.sleep(seconds)
        assert not any(writer.since(start) for writer in self.writers), "a write was acknowledged"

    def copy_on(self, guest):
        """Returns a guest's copy of the first volume."""
        return Copy(guest, self.records()[0])

    def differences(self, record):
        return differing_blocks(*(Copy(guest, record) for guest in self.lab.guests))

    def compare_copies(self):
        """Checks that the two backing files of each volume are equal."""
        for record in self.records():
            blocks = self.differences(record)
            assert not blocks, f"the copies of {record['name']} differ in {len(blocks)} blocks: {blocks[:20]}"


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
