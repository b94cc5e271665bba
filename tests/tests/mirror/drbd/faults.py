"""Scenarios in which the primary must keep running, or no copy may take over."""

import os
import time

from copies import VOLUMES
from lab import Lab, each, say
from nodes import Guest, until
from stack import DATABASES, MAX_OUTAGE, POLL_INTERVAL, Stack, message, scratch_stack

# Longer than a failover, and than the lease of a fenced task.
OBSERVATION_SECONDS = 20
# Kills the agent after the first use of each command that changes a device, and starts it again.
KILLING_DRBDSETUP = """#!/bin/sh
/usr/lib/drbd/drbdsetup "$@"
status=$?
case $1 in new-minor | attach | connect | disconnect | resume-io | primary | secondary | detach | \\
    pause-sync | net-options | resume-sync | new-current-uuid)
    if mkdir /run/kills/$1 2>/dev/null; then
        pid=$(cat /run/agent.pid)
        setsid sh -c "kill -9 $pid; while [ -e /proc/$pid ]; do sleep 0.1; done; sh /run/start-agent" >/dev/null 2>&1
    fi
esac
exit $status
"""


def link_cut(lab, stack):
    primary, _ = stack.roles()
    with stack.not_restarted():
        with stack.available("link cut"):
            lab.cut_link()
            stack.wait_for("DEGRADED", on=primary)
            lab.cut_link(False)


def standby_loss(lab, stack):
    primary, standby = stack.roles()
    with stack.not_restarted():
        with stack.available("standby's power cut"):
            standby.cut_power()
            stack.wait_for("DEGRADED", on=primary)
        until("an alert is raised", lambda: lab.ctl("status", check=False),
              lambda status: "degraded" in status and stack.volumes[0] in status)
        standby.boot()


def quorum_loss(lab, stack):
    with stack.not_restarted(), stack.available("quorum loss", limit=5):
        each(lab.hosts[1:], lambda host: host.isolate())
        stack.keeps_writing(OBSERVATION_SECONDS)
        each(lab.hosts[1:], lambda host: host.reconnect())


def agent_loss(_, stack):
    for guest in stack.roles():
        with stack.not_restarted(), stack.available(f"agent of {guest} killed", limit=10):
            guest.kill_agent()
            stack.keeps_writing(OBSERVATION_SECONDS)
            guest.start_agent()


def standby_and_quorum_loss(lab, stack):
    """Writes stay frozen until the exclusion can be committed."""
    primary, standby = stack.roles()
    with stack.not_restarted():
        each([*lab.hosts[1:], standby], lambda node: node.isolate())
        stack.stays_silent(OBSERVATION_SECONDS)
        assert primary.sh("cat /proc/drbd").count(" s---") >= len(stack.volumes), "a device is not suspended"
        each(lab.hosts[1:], lambda host: host.reconnect())
        stack.wait_for_writes()
        standby.reconnect()


def expect_waiting(stack, primary):
    """Checks that the volumes wait for an operator, and returns the explanation."""
    stack.stays_silent(MAX_OUTAGE)
    for record in stack.wait_for("WAITING", on=primary):
        assert "ctl volume adopt" in message(record), record
    say(f"  {message(record)}")
    return message(record)


def adopt(lab: Lab, stack: Stack, chosen: Guest) -> None:
    """Adopts all copies on a guest, and waits until the services are back."""
    for volume in stack.leading_volumes:
        lab.ctl(f"volume adopt {volume} --node {chosen} --force")
    stack.wait_for_writes()


def delete_rejected_copies(lab: Lab, stack: Stack, guest: Guest) -> None:
    """Deletes the copies that keep a guest from being the standby after an adoption."""
    def delete() -> list[dict]:
        records = stack.records()
        for record in records:
            if "standby" not in record["mirror"]:
                lab.ctl(f"volume rm {record['name']}@{guest}", check=False)
        return records

    until("every volume has a standby", delete,
          lambda records: all("standby" in record["mirror"] for record in records), interval=POLL_INTERVAL)


def adopt_standby(lab, stack, excluded):
    """Gives up the writes since the time of the standby's exclusion, and the copies that have them."""
    primary, standby = stack.roles()
    for writer in stack.writers:
        writer.forget(excluded)
    adopt(lab, stack, standby)

    if not primary.pid():
        primary.boot()
    until("the rejected copies are kept", stack.records,
          lambda records: all("ctl volume rm" in message(record) for record in records))
    delete_rejected_copies(lab, stack, primary)


def excluded_standby(lab, stack):
    """DRBD considers an excluded standby up to date. Only an operator may choose it."""
    primary, standby = stack.roles()
    excluded = time.monotonic()
    standby.isolate()
    stack.wait_for("DEGRADED", on=primary)
    stack.wait_for_writes()

    primary.cut_power()
    standby.reconnect()
    expect_waiting(stack, primary)
    adopt_standby(lab, stack, excluded)


def standby_disk_then_primary(lab, stack):
    """Without agents, the record still says protected. Only the attachment ID prevents a failover."""
    primary, standby = stack.roles()
    each(lab.guests, Guest.kill_agent)
    standby.remove_disk()
    stack.keeps_writing(3)
    assert all(record["mirror"]["state"] == "MIRROR_STATE_PROTECTED" for record in stack.records())
    each(lab.guests, Guest.cut_power)
    standby.boot()
    expect_waiting(stack, primary)
    primary.boot()


def primary_disk(_, stack):
    primary, standby = stack.roles()
    with stack.available("primary's disk removed"):
        primary.remove_disk()
        stack.wait_for("DEGRADED", on=standby)
    primary.cut_power()
    primary.boot()


def both_power_cuts(lab, _):
    each(lab.guests, Guest.cut_power)
    each(lab.guests, Guest.boot)


def full_disk(lab, stack):
    """Writes and failovers need no free space on the host, even after fstrim."""
    primary, standby = stack.roles()
    data = f"{VOLUMES}/{stack.name}_sqlite/_data"
    primary.sh(f"fstrim {data}/", check=False)
    try:
        for guest in lab.guests:
            filled = guest.sh(f"cd {VOLUMES}; fallocate -l 7G .fill; cat /dev/zero >.fill2", check=False)
            assert "No space left" in filled, filled
        with stack.not_restarted():
            primary.sh(f"dd if=/dev/zero of={data}/large bs=1M count=20 conv=fsync && rm {data}/large")
        with stack.available("partition with full disks"):
            primary.isolate()
            stack.wait_for("DEGRADED", on=standby)
        primary.reconnect()
        stack.settle()
    finally:
        each(lab.guests, lambda guest: guest.sh(f"rm -f {VOLUMES}/.fill*"))


def killed_in_transitions(lab, stack):
    def exclude_and_admit(_, standby):
        standby.isolate()
        stack.wait_for_writes()
        standby.reconnect()

    def interrupt_resync(primary: Guest, standby: Guest) -> None:
        exclude_and_admit(primary, standby)
        until("a resync runs", lambda: "cs:SyncSource" in primary.sh("cat /proc/drbd"))
        standby.isolate()
        until("the primary has left the standby's generation", lambda: primary.sh("ls /run/kills"),
              lambda kills: "new-current-uuid" in kills)
        standby.reconnect()

    def promote_and_rejoin(primary, _):
        primary.isolate()
        stack.wait_for_writes()
        primary.reconnect()

    def switch(_, standby):
        for volume in stack.volumes:
            # A switch may be abandoned when a node goes down.
            until("the volume moves", lambda: lab.ctl(f"volume move {volume} --to {standby}", check=False)
                  and any(record["name"] == volume and record["nodeName"] == standby.name
                          for record in stack.records()))

    # The commands after which each transition must have killed the primary's agent.
    transitions = {
        exclude_and_admit: {"resume-io", "pause-sync", "net-options", "resume-sync"},
        interrupt_resync: {"new-current-uuid"},
        promote_and_rejoin: {"detach"},
        switch: {"secondary"},
    }
    install = "cd /usr/bin; cp drbdsetup /usr/lib/drbd/; cat >new; chmod +x new; mv new drbdsetup"
    each(lab.guests, lambda guest: guest.sh(install, input=KILLING_DRBDSETUP.encode()))
    try:
        for transition, expected in transitions.items():
            each(lab.guests, lambda guest: guest.sh("rm -rf /run/kills; mkdir /run/kills"))
            roles = stack.roles()
            transition(*roles)
            stack.settle()
            kills = each(roles, lambda guest: guest.sh("ls /run/kills").split())
            say(f"  {transition.__name__}: killed the primary's agent after {kills[0]}, the other after {kills[1]}")
            assert expected.issubset(kills[0])
    finally:
        each(lab.guests, lambda guest: guest.sh("mv /usr/lib/drbd/drbdsetup /usr/bin/; busybox sync /usr/bin/drbdsetup /usr/bin"))


def memory_pressure(lab, stack):
    """Writeback through DRBD and loop files makes progress while both nodes reclaim memory."""
    seconds = int(os.environ.get("SHOAL_PRESSURE_SECONDS", 60))

    def reclaimed(guest):
        return int(guest.sh("awk '/^pgsteal_file/ { print $2 }' /proc/vmstat"))

    with scratch_stack(lab, "pressure", size="256m") as scratch:
        scratch.settle()
        primary, standby = scratch.roles()
        try:
            each(lab.guests, lambda guest: guest.sh("""mount -t tmpfs -o size=100% ballast /dev/shm
                fallocate -l $(awk '/^MemAvailable/ { print $2 - 80000 }' /proc/meminfo)K /dev/shm/ballast"""))
            before, start, written = each(lab.guests, reclaimed), time.monotonic(), 0
            # The standby's copy bypasses the page cache, so a file on the same disk fills it.
            files = {primary: f"{scratch.volumes[0]}/_data/large", standby: ".large"}
            with stack.not_restarted():
                while time.monotonic() < start + seconds:
                    each(files, lambda guest: guest.sh(
                        f"dd if=/dev/zero of={VOLUMES}/{files[guest]} bs=1M count=180 conv=fsync,notrunc"))
                    written += 180
                    scratch.wait_for("PROTECTED", on=primary, timeout=0)
                elapsed = time.monotonic() - start
            pages = [reclaimed(guest) - earlier for guest, earlier in zip(lab.guests, before)]
            say(f"  wrote {written} MiB in {elapsed:.0f} s; reclaimed pages: {pages}")
            assert all(pages), "a guest had no memory pressure"
        finally:
            each(lab.guests, lambda guest: guest.sh(f"rm -f /dev/shm/ballast {VOLUMES}/.large; umount /dev/shm"))
        scratch.settle()


WORKLOAD = DATABASES
SCENARIOS = [link_cut, standby_loss, quorum_loss, agent_loss, standby_and_quorum_loss, excluded_standby,
             standby_disk_then_primary, primary_disk, both_power_cuts, full_disk, killed_in_transitions,
             memory_pressure]
