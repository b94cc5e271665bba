"""The copies of a mirror. The host reads them from the guests' disks, without DRBD or emulation."""

import contextlib
import json
import os
import re
import time

from nodes import BLOCK_BYTES, Guest

VOLUMES = "/var/lib/shoal/volumes"
# A line of `filefrag -e`: the first block in the file and on the disk, the length, and the flags.
EXTENT = re.compile(r"^ *\d+: *(\d+)\.\. *\d+: *(\d+)\.\. *\d+: *(\d+):(.*)", re.MULTILINE)
# Seconds within which a write reaches both disks.
WRITE_TIMEOUT = 10
IN_SYNC = "cs:Connected .*UpToDate/UpToDate"


def list_extents(guest: Guest, path: str) -> list[tuple[str, str, str, str]]:
    return EXTENT.findall(guest.sh(f"filefrag -e -b{BLOCK_BYTES} {path}"))


def written_blocks(guest, path):
    """Returns where each written block of a file is on its disk. All other blocks read as zeros."""
    blocks = {}
    for in_file, on_disk, length, flags in list_extents(guest, path):
        if "unwritten" not in flags:
            blocks.update((int(in_file) + index, int(on_disk) + index) for index in range(int(length)))
    return blocks


class Copy:
    def __init__(self, guest, record):
        self.guest = guest
        self.dir = f"{VOLUMES}/.mirrors/{record['mirror']['id']}"
        self.image = f"{self.dir}/data.img"
        self.metadata = f"{self.dir}/metadata.img"

    def status(self) -> str:
        """Returns the copy's line of /proc/drbd, or an empty string if DRBD has not attached it."""
        listed = self.guest.sh(f"grep -l {self.image} /sys/block/drbd*/slaves/*/loop/backing_file; cat /proc/drbd",
                               check=False)
        found = re.search(r"^/sys/block/drbd(\d+)/.*?^ *\1: (cs:[^\n]*)", listed, re.MULTILINE | re.DOTALL)
        return found[2] if found else ""

    def is_in_sync(self):
        """Returns whether DRBD is connected, and considers both copies up to date."""
        return bool(re.search(IN_SYNC, self.status()))

    def saved_state(self) -> dict:
        return json.loads(self.guest.sh(f"cat {self.dir}/state"))

    def extents(self) -> list[tuple[int, int]]:
        """Returns the first block on the disk and the length of each part of the copy, written or not."""
        return [(int(on_disk), int(length)) for _, on_disk, length, _ in list_extents(self.guest, self.image)]

    @contextlib.contextmanager
    def reader(self):
        """Yields the numbers of the written blocks, and a function that reads any block."""
        def read(block):
            if block not in places:
                return bytes(BLOCK_BYTES)
            return os.pread(disk.fileno(), BLOCK_BYTES, places[block] * BLOCK_BYTES)

        places = written_blocks(self.guest, self.image)
        assert places, f"{self.image} on {self.guest} is empty"
        with open(self.guest.dir / "volumes", "rb") as disk:
            yield places.keys(), read

    def overwrite(self, block, source="/dev/urandom"):
        """Changes a block without DRBD's knowledge."""
        self.guest.sh(f"dd if={source} of={self.image} bs={BLOCK_BYTES} seek={block} count=1 "
                      "oflag=direct conv=notrunc,fsync")


def differing_blocks(first, second):
    """Returns the blocks in which two copies differ. The volume may be in use, so a block counts
    only if it differs in every reading for longer than a write takes."""
    suspects, deadline = None, time.monotonic() + WRITE_TIMEOUT
    while True:
        is_last = suspects is not None and time.monotonic() > deadline
        with first.reader() as (first_blocks, read_first), second.reader() as (second_blocks, read_second):
            suspects = [block for block in suspects or sorted(first_blocks | second_blocks)
                        if read_first(block) != read_second(block)]
        if is_last or not suspects:
            return suspects
        time.sleep(0.2)


@contextlib.contextmanager
def resyncs(guest):
    """Yields a list that receives the KiB that each resync of a guest had to compare or send."""
    log, sizes = guest.sh("dmesg | tail -1"), []
    yield sizes
    since = guest.sh("dmesg").rpartition(log)[2]
    sizes.extend(map(int, re.findall(r"Began resync as \w+ \(will sync (\d+) KB", since)))
