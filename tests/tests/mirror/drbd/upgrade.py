"""The upgrade of a lab that was created with the previous release."""

from clients import Ledger
from copies import resyncs
from lab import say
from stack import Stack, verification_result


def verifies_old_mirror(lab, binaries):
    """Upgrades to `binaries` beside a writer. The mirror stays usable, and its copies are equal."""
    stack = Stack(lab, "app", [Ledger])
    stack.start()
    (writer,) = stack.writers

    with stack.writing(), lab.clean_logs():
        writer.fill(2)

        with stack.not_restarted(), resyncs(stack.roles()[0]) as sizes:
            lab.upgrade(binaries)
            stack.wait_for("PROTECTED")
            record = stack.verify()
            assert verification_result(record) == "EQUAL", record
        assert not sizes, f"the upgrade caused resyncs of {sizes} KiB"
        stack.compare_copies()

    say(f"  passed; acknowledged rows: {len(writer.acknowledged)}")
