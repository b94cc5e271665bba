"""Scenarios in which an operator's commands must keep the data and its protection."""

import re
import time

from clients import Sqlite
from copies import VOLUMES
from guarantee import PARTITION, fail_over
from lab import each
from nodes import until
from stack import DATABASES, Stack, scratch_stack


def move_and_drain(lab, stack):
    primary, standby = stack.roles()
    with stack.available("move", limit=15):
        stack.move(standby)
    stack.wait_for("PROTECTED", on=standby)
    try:
        with stack.available("drain", limit=15):
            lab.ctl(f"node drain --force {standby}")
    finally:
        lab.ctl(f"node update --availability active {standby}")
    stack.wait_for("PROTECTED", on=primary)


def drained_standby(lab, stack):
    """A drained node takes over if it must, and returns the volumes afterwards."""
    drained, other = stack.roles()
    try:
        lab.ctl(f"node drain --force {drained}")
        stack.wait_for_writes()
        with stack.available("power cut beside a drained standby"):
            other.cut_power()
            stack.wait_for("DEGRADED", on=drained)
        other.boot()
        stack.wait_for("PROTECTED", on=other)
    finally:
        lab.ctl(f"node update --availability active {drained}")


def rolling_reboot(lab, stack):
    """The second node shuts down as soon as the first is ready, without waiting for the resync."""
    first, second = stack.roles()
    for guest in first, second:
        with stack.available(f"shutdown of {guest}"):
            guest.shut_down()
        guest.boot()
        lab.wait_for_nodes()
    stack.wait_for("PROTECTED", on=first)


def pause_during_start(lab, stack):
    """The standby leaves while a task without restarts is starting, as it can in a reboot."""
    primary, standby = stack.roles()
    name, absent = f"{stack.name}_sqlite", [*lab.hosts[1:], standby]
    (record,) = [volume for volume in stack.records() if volume["name"] == name]
    labels = f"{VOLUMES}/.mirrors/{record['mirror']['id']}/mnt/labels.json"
    log = primary.dir / "agent.log"
    offset = log.stat().st_size

    def wait_for_log(pattern):
        until(f"{primary} logs {pattern}", lambda: re.search(pattern.encode(), log.read_bytes()[offset:]))

    # A start reads the volume's labels, so a FIFO holds it until its writer is killed.
    primary.sh(f"mv {labels} {labels}.saved && mkfifo {labels}")
    lab.ctl(f"service update --force --detach {name}")
    writer = primary.sh(f"""exec 9>{labels} && mv {labels}.saved {labels} && cat {labels} >&9
        sleep 300 </dev/null >/dev/null 2>&1 & echo $!""", timeout=60)
    # Without a quorum, the pause lasts.
    each(absent, lambda node: node.isolate())
    wait_for_log(f'volume="{name}".* suspended=true')
    primary.sh(f"kill {writer}")
    wait_for_log(f"volume {name} is paused")
    each(absent, lambda node: node.reconnect())


def agent_restarts(lab, stack):
    """As during an upgrade."""
    with stack.not_restarted(), stack.available("agent restarts", limit=10):
        for guest in lab.guests:
            guest.kill_agent("TERM")
            guest.start_agent()
            # The node counts as ready throughout a restart.
            until(f"{guest} responds", lambda: lab.ctl(f"volume ls --node {guest}"))
            stack.keeps_writing(5)


def refusals(lab, stack):
    for command in "cluster update --encryption off", "node demote m3":
        assert "irror" in (output := lab.ctl(command, check=False)), output
    assert "--remove-mirrors" in (output := stack.deploy(mirrored=False, check=False)), output
    stack.wait_for("PROTECTED", timeout=0)


def conversion_and_growth(lab, _):
    with scratch_stack(lab, "convert", mirrored=False) as stack:
        stack.deploy()
        stack.settle()
        with stack.not_restarted():
            stack.deploy(size="128m")
            until("the filesystem has grown", stack.filesystem_mebibytes, lambda size: 90 < size <= 128)
        assert "error" in (output := stack.deploy(size="64m", check=False)), output
        lab.ctl("stack rollback --to 1 convert")
        stack.settle()
        stack.move(stack.roles()[1])
        stack.settle()
        assert 90 < stack.filesystem_mebibytes() <= 128
        stack.deploy("--remove-mirrors", mirrored=False)
        assert "mirror" not in stack.records()[0]
        stack.wait_for_writes()
        stack.writers[0].verify()


def backup_and_restore(lab, _):
    repository = "--repository /root/backups --password-secret restic"
    lab.ctl("secret create restic -", input="password", check=False)
    with scratch_stack(lab, "restore") as stack:
        (writer,), (volume,) = stack.writers, stack.volumes
        stack.settle()
        stack.roles()[0].sh("mkdir -p /root/backups")
        started = time.monotonic()
        lab.ctl(f"volume backup {repository} {volume}")
        writer.query("create table later (id)")
        lab.ctl(f"volume restore --force {repository} {volume}")
        writer.forget(started)
        stack.settle()
        assert not writer.query("select name from sqlite_schema where name = 'later'")
        fail_over(stack, *PARTITION)


def clone(lab, _):
    with scratch_stack(lab, "original") as stack:
        stack.settle()
        rows, copy = set(stack.writers[0].acknowledged.copy()), Stack(lab, "clone", [Sqlite])
        lab.ctl("stack clone --start original clone")
        try:
            copy.wait_for("PROTECTED")
            copy.move(copy.roles()[1])
            listed = until("the clone runs", lambda: lab.ctl("exec clone_sqlite sqlite3 /data/db 'select id from ledger'"))
            assert set(map(str, rows)) <= set(listed.split())
        finally:
            copy.remove()
        stack.settle()


def late_protection(lab, _):
    """A volume that starts in a cluster with two managers becomes protected without a restart."""
    lab.ctl("node demote --force m3")
    try:
        with scratch_stack(lab, "late") as stack:
            assert "unprotected" in (output := stack.deploy()), output
            assert "unprotected" in (output := lab.ctl("status", check=False)), output
            with stack.not_restarted():
                lab.ctl("node promote m3")
    finally:
        lab.ctl("node promote m3", check=False)


WORKLOAD = DATABASES
SCENARIOS = [move_and_drain, drained_standby, rolling_reboot, pause_during_start, agent_restarts, refusals,
             conversion_and_growth, backup_and_restore, clone, late_protection]
