"""Scenarios in which a disk or a filesystem is damaged, stalls or is slow."""

from copies import written_blocks
from faults import adopt, delete_rejected_copies
from lab import say
from nodes import BLOCK_BYTES, DATA_DISKS, Guest
from stack import LEDGER, Stack, is_question, message, verification, verification_result

# Seconds within which a service is back after its primary's disk has stalled.
MAX_STALL_OUTAGE = 60
# Long enough for several retries of a resync, or for a failover after a stall.
OBSERVATION_SECONDS = 60


def damage_row(stack: Stack, guest: Guest) -> int:
    """Overwrites an acknowledged block of the ledger in a guest's copy, and returns its number."""
    primary, _ = stack.roles()
    row = min(stack.writers[0].acknowledged.copy())
    block = written_blocks(primary, f"{stack.copy_on(primary).dir}/mnt/_data/ledger")[row]
    stack.copy_on(guest).overwrite(block)
    return block


def equal_copies(_, stack):
    """A verification raises no false alarm beside a busy writer."""
    stack.writers[0].fill(8)
    with stack.not_restarted(), stack.available("verification", limit=10):
        assert verification_result(stack.verify()) == "EQUAL"
    stack.wait_for("PROTECTED", timeout=0)


def damaged_standby(lab, stack):
    primary, standby = stack.roles()
    block = damage_row(stack, standby)
    assert stack.differences(stack.records()[0]) == [block]

    with stack.not_restarted():
        assert int(verification(stack.verify())["differingBytes"]) == BLOCK_BYTES
        lab.wait_for_alert("MIRROR_DIFFERENT")
        stack.keeps_writing(15)
        assert stack.differences(stack.records()[0]) == [block], "a copy was overwritten"

        lab.ctl(f"volume adopt {stack.volumes[0]} --node {primary.name} --force")
        stack.wait_until("the standby is repaired", lambda record: verification_result(record) == "REPAIRED")
    stack.wait_for("PROTECTED", on=primary)
    stack.compare_copies()

    assert verification_result(stack.verify()) == "EQUAL"
    lab.wait_for_alert("MIRROR_DIFFERENT", is_active=False)


def damaged_copy_serves(lab, stack):
    """After a move, the damaged copy is the primary. A repair from it would destroy the intact block."""
    intact, damaged = stack.roles()
    block = damage_row(stack, damaged)
    stack.move(damaged)
    stack.wait_for("PROTECTED", on=damaged)

    assert verification_result(stack.verify()) == "DIFFERENT"
    lab.wait_for_alert("MIRROR_DIFFERENT")
    stack.keeps_writing(15)
    (record,) = stack.wait_for("DEGRADED", on=damaged, timeout=0)
    say(f"  {message(record)}")
    assert stack.differences(record) == [block], "a copy was overwritten"

    lab.ctl(f"volume adopt {record['name']} --node {intact} --force")
    stack.wait_for("PROTECTED", on=intact)


def stall(stack, disks):
    primary, standby = stack.roles()
    with primary.stalled(disks), stack.available("stall", limit=MAX_STALL_OUTAGE):
        stack.wait_until("the standby takes over", lambda record: record["nodeName"] == standby.name)

    stack.wait_for("PROTECTED", on=standby)
    assert primary.pid(), "the guest did not survive the return of its disk"


def stalled_volume_disk(_, stack):
    stall(stack, ["volumes"])


def stalled_data_directory(_, stack):
    """The agent cannot write its own state either."""
    stall(stack, DATA_DISKS)


def slow_disk(_, stack):
    primary, _ = stack.roles()
    epoch = stack.records()[0]["mirror"]["epoch"]

    with stack.not_restarted(), primary.slow_disk(milliseconds=1000):
        stack.keeps_writing(OBSERVATION_SECONDS)
    assert stack.records()[0]["mirror"]["epoch"] == epoch, "the mirror was interrupted"


def cause_filesystem_error(lab, stack):
    primary, _ = stack.roles()
    primary.sh("echo test >$(echo /sys/fs/ext4/drbd*)/trigger_fs_error")
    say(f"  {lab.wait_for_alert('MIRROR_FILESYSTEM')['summary']}")


def expect_repaired_filesystem(lab, stack, size):
    """Checks that the filesystem is writable, and grows to `size` MiB, which one with errors cannot."""
    lab.wait_for_alert("MIRROR_FILESYSTEM", is_active=False)
    stack.settle()
    stack.grow(size)


def filesystem_error_and_move(lab, stack):
    cause_filesystem_error(lab, stack)
    stack.move(stack.roles()[1])
    expect_repaired_filesystem(lab, stack, 128)


def filesystem_error_and_repair(lab, stack):
    """A growth that fails on the damaged filesystem does not end the protection."""
    cause_filesystem_error(lab, stack)
    stack.deploy("--detach", size="128m")
    stack.wait_until("the device has grown", lambda record: int(record["mirror"]["sizeBytes"]) == 128 << 20)
    stack.wait_for("PROTECTED")

    # The copies were created within the last hour, which counts as the comparison that a repair needs.
    lab.ctl(f"volume verify --repair-filesystem --force {stack.volumes[0]}")
    expect_repaired_filesystem(lab, stack, 128)


def bad_sector(lab, stack):
    """A resync reads a bad sector in the free space of the only complete copy."""
    primary, standby = stack.roles()
    (writer,), (record,), copy = stack.writers, stack.records(), stack.copy_on(primary)

    # A block that was never written is not read from the disk.
    block = int(record["mirror"]["sizeBytes"]) // BLOCK_BYTES - 1
    copy.overwrite(block, source="/dev/zero")

    with primary.bad_extents([(written_blocks(primary, copy.image)[block], 1)]):
        standby.cut_power()
        standby.boot()
        record = stack.wait_until("the volume asks", is_question)
        say(f"  {message(record)}")

        adopt(lab, stack, primary)
        delete_rejected_copies(lab, stack, standby)
        task = writer.call(writer.kind.identity)
        stack.keeps_writing(OBSERVATION_SECONDS)
        assert writer.call(writer.kind.identity) == task, "the service was killed again"
        assert f"primary {primary}" in message(stack.records()[0])
        assert primary.name in lab.wait_for_alert("MIRROR_DEGRADED")["summary"]

        lab.ctl(f"volume move --force {record['name']} --to {standby}")
        stack.wait_for_writes()
        assert stack.roles()[0] is standby
        writer.verify()

    lab.ctl("volume prune --force --all-nodes --filter stale=true")


WORKLOAD = LEDGER
SCENARIOS = [equal_copies, damaged_standby, damaged_copy_serves, stalled_volume_disk, stalled_data_directory,
             slow_disk, filesystem_error_and_move, filesystem_error_and_repair, bad_sector]
