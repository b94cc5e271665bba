"""The upgrade of a lab that was created with release 0.2, which never compared a mirror's copies."""

from clients import Ledger
from lab import say
from stack import Stack, verification_result

# Seconds for the reconnection, the scan, and the two passes that recheck the blocks in use.
VERIFICATION_TIMEOUT = 420


def verifies_old_mirror(lab, binaries):
    """Upgrades to `binaries` beside a writer. The mirror is then verified without a command."""
    stack = Stack(lab, "app", [Ledger])
    stack.start()
    (writer,) = stack.writers

    with stack.writing(), lab.clean_logs():
        writer.fill(2)
        assert not stack.records()[0]["mirror"].get("checksCopies"), "the lab is already upgraded"

        with stack.not_restarted():
            lab.upgrade(binaries)
            record = stack.wait_until("the mirror is verified", verification_result, timeout=VERIFICATION_TIMEOUT)
            assert verification_result(record) == "EQUAL", record
        stack.compare_copies()

    say(f"  passed; acknowledged rows: {len(writer.acknowledged)}")
