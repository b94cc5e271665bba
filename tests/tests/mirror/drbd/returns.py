"""Scenarios in which a copy returns, and must not be trusted unless it has stopped cleanly."""

import time

from copies import resyncs
from faults import adopt_standby, expect_waiting
from lab import each, say
from nodes import Guest, until
from stack import LEDGER

# Waits until a resync has saved its bitmap, which DRBD does after each 16 MiB. The blocks before
# that point are not durable until the next journal commit of the filesystem that holds the copy.
WAIT_FOR_BITMAP = r"""
stat=$(dirname $(grep -l metadata.img /sys/block/loop*/loop/backing_file))/../stat
until grep -q 'cs:SyncTarget' /proc/drbd; do sleep 0.1; done
until grep -Eq ' dw:[0-9]{5}' /proc/drbd; do sleep 0.1; done
read _ _ _ _ before _ <$stat; writes=$before
while [ $writes = $before ]; do sleep 0.05; read _ _ _ _ writes _ <$stat; done
grep -Eo '(cs|oos):\w+' /proc/drbd | xargs
"""
# Seconds of writes that a snapshot lacks.
SNAPSHOT_AGE = 8


def take_snapshot(stack, guest):
    """Takes a snapshot of a guest while the stack is protected, and lets it become outdated."""
    def attempt() -> bool:
        (before,) = stack.wait_for("PROTECTED")
        guest.snapshot()
        stack.keeps_writing(SNAPSHOT_AGE)
        return stack.records()[0]["mirror"]["epoch"] == before["mirror"]["epoch"]

    # A long pause ends the connection. The snapshot would then predate a resync, which makes the leader ask.
    until("a snapshot is taken without an exclusion", attempt)


def power_cut_in_resync(_, stack):
    stack.grow(64)
    primary, standby = stack.roles()
    standby.isolate()
    stack.wait_for("DEGRADED", on=primary)
    stack.writers[0].fill(40)

    standby.reconnect()
    state = standby.sh(WAIT_FOR_BITMAP)
    standby.cut_power()
    say(f"  cut the power at {state.strip()}")
    assert "SyncTarget" in state, "the resync finished before the power cut"

    standby.boot()


def reverted_standby(_, stack):
    primary, standby = stack.roles()
    take_snapshot(stack, standby)

    standby.revert()
    stack.wait_for("DEGRADED", on=primary)
    standby.boot()


def reverted_primary(_, stack):
    primary, standby = stack.roles()
    take_snapshot(stack, primary)

    primary.revert()
    primary.boot()
    stack.wait_for("PROTECTED", on=standby)


def reverted_lone_primary(lab, stack):
    """Neither copy has the writes that the primary acknowledged alone, so an operator must choose."""
    primary, standby = stack.roles()
    take_snapshot(stack, primary)

    excluded = time.monotonic()
    standby.isolate()
    stack.wait_for("DEGRADED", on=primary)
    stack.wait_for_writes()

    primary.revert()
    standby.reconnect()
    primary.boot()
    lab.wait_for_nodes()
    assert "snapshot" in expect_waiting(stack, primary)

    adopt_standby(lab, stack, excluded)


def cut_both(lab, stack, reverted=None):
    """Cuts the power of both nodes at once. Returns the primary after their return."""
    if reverted:
        take_snapshot(stack, reverted)

    each(lab.guests, Guest.cut_power)
    if reverted:
        reverted.revert()
    each(lab.guests, Guest.boot)

    stack.wait_for_writes()
    return stack.roles()[0]


def blackout(lab, stack):
    cut_both(lab, stack)


def blackout_and_reverted_primary(lab, stack):
    primary, standby = stack.roles()
    assert cut_both(lab, stack, reverted=primary) is standby


def blackout_and_reverted_standby(lab, stack):
    primary, standby = stack.roles()
    assert cut_both(lab, stack, reverted=standby) is primary


def planned_reboots(_, stack):
    """A node that was shut down receives only the blocks that have changed, whatever its role was."""
    primary, standby = stack.roles()
    size = int(stack.records()[0]["mirror"]["sizeBytes"])

    for rebooted, other in (standby, primary), (primary, standby):
        with resyncs(other) as sizes:
            with stack.available(f"shutdown of {rebooted}"):
                rebooted.shut_down()
            rebooted.boot()
            stack.settle()

        say(f"  resyncs in KiB: {sizes}")
        assert sizes and sum(sizes) * 1024 < size / 2, "the copies were compared in full"
        stack.compare_copies()


WORKLOAD = LEDGER
SCENARIOS = [power_cut_in_resync, reverted_standby, reverted_primary, reverted_lone_primary, blackout,
             blackout_and_reverted_primary, blackout_and_reverted_standby, planned_reboots]
