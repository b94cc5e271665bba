"""The upgrade of a lab that was created with the previous release."""

from clients import Ledger
from lab import say
from stack import Stack, verification_result


def verifies_old_mirror(lab, binaries):
    """Upgrades to `binaries` beside a writer. The mirror stays usable, and its copies are equal."""
    stack = Stack(lab, "app", [Ledger])
    stack.start()
    (writer,) = stack.writers

    with stack.writing(), lab.clean_logs():
        writer.fill(2)

        with stack.not_restarted():
            lab.upgrade(binaries)
            stack.wait_for("PROTECTED")
            record = stack.verify()
            assert verification_result(record) == "EQUAL", record
        stack.compare_copies()

    say(f"  passed; acknowledged rows: {len(writer.acknowledged)}")
