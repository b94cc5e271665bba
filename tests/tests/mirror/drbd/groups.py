"""Scenarios with two volumes that are used together."""

from clients import DoubleLedger
from nodes import until
from stack import POLL_INTERVAL, Workload, verification_result


def failed_disk_of_partly_protected_group(_, stack):
    """Only one volume continues on the standby's disk, so neither node has the newer copy of both."""
    primary, _ = stack.roles()
    excluded, continued = stack.records()

    def record(volume):
        return next(record for record in stack.records() if record["name"] == volume["name"])

    # The node forgets this rule when it reboots.
    primary.sh(f"""nft 'add table inet cut; add chain inet cut input {{ type filter hook input priority 0; }}
        add rule inet cut input tcp sport {excluded["mirror"]["standby"]["port"]} drop
        add rule inet cut input tcp dport {excluded["mirror"]["standby"]["port"]} drop'""")
    until("one standby is excluded", lambda: record(excluded)["mirror"]["state"] != "MIRROR_STATE_PROTECTED")
    stack.wait_for_writes()

    primary.remove_disk()
    primary.sh("for device in /dev/drbd[0-9]*; do dd if=$device of=/dev/null bs=4k count=1 iflag=direct; done", check=False)
    primary.cut_power()
    primary.boot()

    stack.wait_for_writes()
    until("the copy that has caught up is verified", lambda: verification_result(record(continued)) == "EQUAL",
          interval=POLL_INTERVAL)


WORKLOAD = Workload([DoubleLedger], is_reused=False)
SCENARIOS = [failed_disk_of_partly_protected_group]
