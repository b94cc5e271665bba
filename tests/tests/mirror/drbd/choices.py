"""Scenarios in which a copy looks current but is not, so that choosing it would lose writes."""

import contextlib
from collections.abc import Iterator

from clients import LongLedger, Postgres
from copies import IN_SYNC, VOLUMES, Copy, written_blocks
from damage import damage_row
from faults import adopt, delete_rejected_copies
from groups import split_group
from lab import Lab, each, say
from nodes import BLOCK_BYTES, Guest, until
from stack import POLL_INTERVAL, Stack, Workload, is_question, message, verification_result

API_PORT = 2377
# Matches the packet with which a resync's target announces its end: the magic number of DRBD's
# header, the command P_STATE, and the connection state Connected (drbd_protocol.h, linux/drbd.h).
END_OF_RESYNC = "meta l4proto tcp @ih,0,32 0x8620ec20 @ih,48,16 0x0e @ih,128,32 & 0x1f0 == 0xa0"
# Seconds within which a running agent reports a change of its device.
REPORT_SECONDS = 5
# Longer than any wait of the leader for a report.
SILENCE_SECONDS = 12


@contextlib.contextmanager
def patient_leader(lab: Lab) -> Iterator[None]:
    """Lets nodes count as ready while their reports are withheld."""
    lab.ctl("cluster update --node-down-after 5m")
    try:
        yield
    finally:
        lab.block()
        lab.ctl("cluster update --node-down-after 3s")


def withhold_reports(lab: Lab, guest: Guest) -> None:
    """Delays the reports of this guest, and of no other. It still responds to the managers' requests."""
    lab.block(f"iifname {guest} tcp dport {API_PORT}")


def hold_resync(lab: Lab, stack: Stack) -> None:
    """Excludes the standby. Its resync begins, but cannot connect until the primary stops dropping packets."""
    primary, _ = stack.roles()
    primary.cut_replication(stack.records())
    stack.wait_for_state("SYNCING")
    for guest in lab.guests:
        stack.wait_for_devices(guest, "cs:WFConnection")


def finish_unreported_resync(lab: Lab, stack: Stack) -> None:
    """Completes a held resync, while the standby's last report still shows it waiting."""
    primary, standby = stack.roles()
    withhold_reports(lab, standby)
    primary.drop()
    stack.wait_for_devices(primary, IN_SYNC)
    stack.wait_for_state("SYNCING", timeout=0)


def fail_disk(stack: Stack, primary: Guest, records: list[dict]) -> None:
    """Makes DRBD detach all copies of the primary. The disk then works again, and has kept their old blocks."""
    extents = [extent for record in records for extent in Copy(primary, record).extents()]
    with primary.bad_extents(extents):
        # The first error may kill a service before it has written to its other volume.
        primary.sh(f"for root in {VOLUMES}/.mirrors/*/mnt; do touch $root; sync -f $root; done", check=False)
        stack.wait_for_devices(primary, "ds:Diskless/")


def expect_question(stack: Stack, cause: str) -> None:
    """Checks that no copy serves, and that each volume asks an operator to choose."""
    records = until("every volume asks", stack.records, lambda records: all(map(is_question, records)),
                    interval=POLL_INTERVAL)
    say(f"  {message(records[0])}")
    assert all(cause in message(record) for record in records), records
    stack.stays_silent(REPORT_SECONDS)


def late_report(lab: Lab, stack: Stack) -> None:
    """Only the standby has the last writes, and its last report is from before its resync."""
    primary, standby = stack.roles()
    with patient_leader(lab):
        hold_resync(lab, stack)
        finish_unreported_resync(lab, stack)
        fail_disk(stack, primary, stack.records())
        stack.wait_for_writes()

        primary.cut_replication(stack.records())
        stack.wait_for_state("FAILING_OVER")
        stack.wait_for_devices(primary, "ro:Secondary/")
        stack.stays_silent(SILENCE_SECONDS)
        stack.wait_for_state("FAILING_OVER", timeout=0)

        primary.drop()
        lab.block()
        stack.wait_for_writes()
    stack.wait_for("PROTECTED", on=standby)


def snapshot_before_admission(lab: Lab, stack: Stack) -> None:
    """The primary goes back to the start of a resync, and the record does not know its later epoch."""
    primary, standby = stack.roles()
    with patient_leader(lab):
        hold_resync(lab, stack)
        primary.snapshot()
        finish_unreported_resync(lab, stack)
        stack.keeps_writing(REPORT_SECONDS)

        withhold_reports(lab, primary)
        for record in stack.wait_for_state("PROTECTED"):
            assert int(record["mirror"]["primarySavedEpoch"]) < int(record["mirror"]["epoch"]), record
        stack.wait_for_writes()
        each(lab.guests, Guest.cut_power)

    primary.revert()
    each(lab.guests, Guest.boot)
    expect_question(stack, "snapshot")
    adopt(lab, stack, standby)
    delete_rejected_copies(lab, stack, primary)


def second_failure_in_split_group(_: Lab, stack: Stack) -> None:
    """The disk fails again while it receives the writes that it missed in its first failure."""
    primary = stack.roles()[0]
    continued = split_group(stack)

    copy = Copy(primary, continued)
    until("the former primary receives the volume", copy.status, lambda status: "cs:SyncTarget" in status)
    primary.remove_disk()
    primary.cut_power()
    primary.boot()


def unnoticed_end_of_resync(lab: Lab, stack: Stack) -> None:
    """The primary continues alone in the standby's generation. Without its disk, it must not use the standby's."""
    primary, standby = stack.roles()
    hold_resync(lab, stack)
    primary.drop(END_OF_RESYNC)
    stack.wait_for_devices(standby, IN_SYNC)
    stack.wait_for_devices(primary, "cs:SyncSource")

    # The agents would exclude the standby. Without them, only the kernel decides whether to reconnect.
    records = stack.records()
    each(lab.guests, Guest.kill_agent)
    primary.cut_replication(records)
    for guest in lab.guests:
        stack.wait_for_devices(guest, "cs:WFConnection")
    stack.wait_for_writes()
    fail_disk(stack, primary, records)

    primary.drop()
    until("the handshakes have failed", lambda: [guest.sh("cat /proc/drbd") for guest in lab.guests],
          lambda statuses: sum(status.count("cs:StandAlone") for status in statuses) >= len(records))
    assert "cs:Connected" not in primary.sh("cat /proc/drbd"), "DRBD has reconnected"

    each(lab.guests, Guest.start_agent)
    expect_question(stack, "disk failed")
    adopt(lab, stack, primary)
    delete_rejected_copies(lab, stack, standby)
    # No resync reads from a disk that has failed in one, until an operator asks for it.
    lab.ctl(f"volume verify --detach {' '.join(stack.volumes)}")


def unsaved_generation(lab: Lab, stack: Stack) -> None:
    """The standby takes writes alone, and loses power before DRBD has saved its new generation."""
    primary, standby = stack.roles()
    records = stack.records()
    places = [written_blocks(standby, Copy(standby, record).metadata)[0] for record in records]
    superblocks = {place: standby.read_block(place) for place in places}

    # Without a quorum, the volumes cannot switch away from the failed disk.
    each(lab.hosts[1:], lambda host: host.isolate())
    fail_disk(stack, primary, records)
    stack.wait_for_writes()
    for record in records:
        until("the failure is noted", lambda record=record: Copy(primary, record).saved_state()["detached"])

    standby.cut_power()
    for place, superblock in superblocks.items():
        assert standby.read_block(place) != superblock, "the standby has begun no generation"
        standby.write_block(place, superblock)
    standby.boot()
    each(lab.hosts[1:], lambda host: host.reconnect())

    # The leader asks if the primary happens to have saved its position later than the standby.
    until("the primary's copies are not chosen", stack.records, lambda records: all(
        is_question(record) or record["nodeName"] == standby.name for record in records), interval=POLL_INTERVAL)
    while question := next(filter(is_question, stack.records()), None):
        say(f"  {message(question)}")
        lab.ctl(f"volume adopt {question['name']} --node {standby} --force")
    delete_rejected_copies(lab, stack, primary)


def damaged_primary(lab: Lab, stack: Stack) -> None:
    """A block that no service reads is damaged on a primary that has never changed its role."""
    primary, standby = stack.roles()
    block = damage_row(stack, primary)

    assert verification_result(stack.verify()) == "DIFFERENT"
    lab.wait_for_alert("MIRROR_DIFFERENT")
    stack.keeps_writing(SILENCE_SECONDS)
    record = stack.records()[0]
    say(f"  {message(record)}")
    assert stack.differences(record) == [block], "a copy was overwritten"
    assert int(record["mirror"]["verification"]["differingBytes"]) == BLOCK_BYTES

    lab.ctl(f"volume adopt {record['name']} --node {standby} --force")
    record = stack.wait_until("the primary is repaired", lambda record: verification_result(record) == "REPAIRED")
    assert record["nodeName"] == standby.name


WORKLOAD = Workload([LongLedger, Postgres], is_reused=True)
SCENARIOS = [late_report, snapshot_before_admission, second_failure_in_split_group, unnoticed_end_of_resync,
             unsaved_generation, damaged_primary]
