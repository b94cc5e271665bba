"""Scenarios with two volumes that are used together."""

from clients import DoubleLedger
from lab import Lab
from nodes import until
from stack import Stack, Workload, state


def split_group(stack: Stack) -> dict:
    """Fails the primary's disk while only the second volume has its standby, and returns that volume's record.

    It continues on the standby's disk, so neither node has the newer copy of both volumes.
    """
    primary, _ = stack.roles()
    excluded, continued = stack.records()[:2]

    primary.cut_replication([excluded])
    stack.wait_until("one standby is excluded", lambda record: state(record) != "PROTECTED")
    stack.wait_for_writes()

    primary.remove_disk()
    primary.sh("for device in /dev/drbd[0-9]*; do dd if=$device of=/dev/null bs=4k count=1 iflag=direct; done",
               check=False)
    primary.cut_power()
    primary.boot()
    return continued


def failed_disk_of_partly_protected_group(_: Lab, stack: Stack) -> None:
    """Each volume continues on its newer copy. A resync and a switch then bring them to one node."""
    nodes = [guest.name for guest in stack.roles()]
    split_group(stack)

    until("each volume is on the node with its newer copy", stack.records,
          lambda records: [record["nodeName"] for record in records] == nodes, interval=1)
    stack.wait_for_writes()
    assert len({record["nodeName"] for record in stack.records()}) == 1, "the group is still split"


WORKLOAD = Workload([DoubleLedger], is_reused=False)
SCENARIOS = [failed_disk_of_partly_protected_group]
