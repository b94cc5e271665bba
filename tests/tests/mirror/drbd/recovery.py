"""Scenarios in which an operator grows a volume, or recovers it without DRBD or a quorum."""

import contextlib
import tarfile

from clients import ledger_block
from copies import resyncs
from faults import expect_waiting
from lab import each, say
from nodes import BLOCK_BYTES, Guest, until
from stack import LEDGER, message

# Seconds for which a growth may end the protection. The emulated nodes need about 8 of them to send
# the filesystem's new metadata, and would need minutes for the new space.
MAX_GROWTH_LAPSE = 30
MODULE_DIR = "/usr/lib/modules/$(uname -r)/kernel/drivers/block/drbd"


def growth(lab, stack):
    """The new space is not copied, so the standby can take over right afterwards."""
    primary, standby = stack.roles()
    with stack.not_restarted(), resyncs(primary) as sizes, lab.traffic() as sent_bytes:
        lapse = stack.grow(1024)
        sent = sent_bytes()

    say(f"  unprotected for {lapse:.1f} s; sent {sent >> 10} KiB; resyncs in KiB: {sizes}")
    assert lapse < MAX_GROWTH_LAPSE, "the protection lapsed for too long"
    assert sum(sizes) < 100 << 10 and sent < 100 << 20, "the new space was copied"
    stack.compare_copies()

    # After a power cut, the emulated nodes would need many minutes to compare a volume of this size.
    stack.move(standby)


@contextlib.contextmanager
def without_module(lab):
    """Reboots both guests into a kernel that has no DRBD."""
    each(lab.guests, lambda guest: guest.sh(f"mv {MODULE_DIR} {MODULE_DIR}.saved && sync"))
    try:
        each(lab.guests, Guest.cut_power)
        each(lab.guests, Guest.boot)
        lab.wait_for_nodes()
        yield
    finally:
        each(lab.guests, lambda guest: guest.sh(f"mv {MODULE_DIR}.saved {MODULE_DIR} && sync"))
        # Until the nodes have noticed the module, a new volume would start in a plain directory.
        lab.ctl("node check", check=False)
        until("the nodes can hold a mirror", lambda: lab.ctl("node ls --format api"),
              lambda listed: "no drbd module" not in listed, interval=2)


def check_export(lab, stack):
    path = lab.dir / "export.tar"
    lab.ctl(f"volume export {stack.volumes[0]} --output {path}")

    with tarfile.open(path) as archive:
        (member,) = [member for member in archive if member.name.endswith("ledger")]
        blocks = archive.extractfile(member).read()
    for row in stack.writers[0].acknowledged:
        assert blocks[row * BLOCK_BYTES:(row + 1) * BLOCK_BYTES] == ledger_block(row), f"the export lacks row {row}"


def missing_module(lab, stack):
    """The volume can be exported, backed up and turned into a plain directory."""
    (writer,), (volume,) = stack.writers, stack.volumes
    repository = "--repository /root/backups --password-secret restic"
    lab.ctl("secret create restic -", input="password", check=False)
    each(lab.guests, lambda guest: guest.sh("mkdir -p /root/backups"))

    with without_module(lab):
        record = stack.wait_until("the newer copy is chosen",
                                  lambda record: record["mirror"]["state"] == "MIRROR_STATE_STANDALONE")
        say(f"  {message(record)}")
        check_export(lab, stack)
        lab.ctl(f"volume backup {repository} {volume}")

        stack.deploy("--remove-mirrors", mirrored=False)
        assert "mirror" not in stack.records()[0]
        stack.wait_for_writes()
        writer.verify()

    stack.deploy()


def forced_quorum(lab, stack):
    """Two managers and the standby are lost for good. The primary continues once it is adopted."""
    primary, standby = stack.roles()
    survivor, lost = lab.hosts[0], [*lab.hosts[1:], standby]
    each(lost, lambda node: node.cut_power())

    survivor.kill_agent()
    survivor.start_agent("--force-new-cluster")
    for node in lost:
        until(f"{node} is removed", lambda: lab.ctl(f"node rm --force {node}"))

    try:
        assert "start their agents" not in expect_waiting(stack, primary)
        lab.ctl(f"volume adopt {stack.volumes[0]} --node {primary} --force")
        stack.wait_for_writes()
        stack.writers[0].verify()
    finally:
        survivor.kill_agent("TERM")
        survivor.start_agent()
        each(lost, lambda node: (node.erase(), node.power_on()))
        lab.join(lost)


WORKLOAD = LEDGER
SCENARIOS = [growth, missing_module, forced_quorum]
