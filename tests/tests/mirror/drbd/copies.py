"""The copies of a mirror. The host reads them from the guests' disks, without DRBD or emulation."""

import contextlib
import os
import re
import time

from nodes import BLOCK_BYTES

VOLUMES = "/var/lib/shoal/volumes"
# A line of `filefrag -e`: the first block in the file and on the disk, the length, and the flags.
EXTENT = re.compile(r"^ *\d+: *(\d+)\.\. *\d+: *(\d+)\.\. *\d+: *(\d+):(.*)", re.MULTILINE)
# Seconds within which a write reaches both disks.
WRITE_TIMEOUT = 10


def written_blocks(guest, path):
    """Returns where each written block of a file is on its disk. All other blocks read as zeros."""
    listed = guest.sh(f"filefrag -e -b{BLOCK_BYTES} {path}")
    blocks = {}
    for in_file, on_disk, length, flags in EXTENT.findall(listed):
        if "unwritten" not in flags:
            blocks.update((int(in_file) + index, int(on_disk) + index) for index in range(int(length)))
    return blocks


class Copy:
    def __init__(self, guest, record):
        self.guest = guest
        self.dir = f"{VOLUMES}/.mirrors/{record['mirror']['id']}"
        self.image = f"{self.dir}/data.img"

    def is_in_sync(self):
        """Returns whether DRBD is connected, and considers both copies up to date."""
        minors = re.findall(r"(\d+): cs:Connected .*UpToDate/UpToDate", self.guest.sh("cat /proc/drbd", check=False))
        return any(self.image in self.guest.sh(f"cat /sys/block/drbd{minor}/slaves/*/loop/backing_file", check=False)
                   for minor in minors)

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
