"""Injects random faults without waiting for protection, and compares the copies at each admission.

The seed determines the faults and the pauses between them, but not how far the cluster gets meanwhile.
"""

import collections
import random
import time

from clients import LongLedger, Postgres
from copies import Copy
from lab import each, say
from nodes import Failure, Guest
from stack import POLL_INTERVAL, Workload, protection

# Each round has its own seed and new volumes, which this many faults do not fill.
ROUND_FAULTS = 30
# Seconds from the return of the nodes to the next fault. With zero, not even their return is awaited.
PAUSES = 0, 0, 2, 5, 10, 20, 40
# Seconds for which a fault lasts. The short ones end before the cluster reacts.
DURATIONS = 1, 3, 6, 12
GROWTH_MIB = 4


def admission(record):
    return record["name"], record["mirror"]["epoch"]


def are_protected(records):
    return all(protection(record) == "PROTECTED" for record in records)


class Round:
    """Each fault takes a victim and a duration. It returns False if it is not possible at present."""

    def __init__(self, lab, stack, seed):
        self.lab, self.stack = lab, stack
        self.random = random.Random(seed)
        self.size = int(stack.records()[0]["mirror"]["sizeBytes"]) >> 20
        self.injected = collections.Counter()
        self.unprotected_faults = 0
        # The volumes and epochs in which the copies were compared.
        self.admissions = set()

    def power_cut(self, victim, seconds):
        victim.cut_power()
        time.sleep(seconds)
        victim.boot()

    def both_power_cuts(self, *_):
        each(self.lab.guests, Guest.cut_power)
        each(self.lab.guests, Guest.boot)

    def power_cut_in_resync(self, victim, _):
        self.stack.wait_for_writes()
        _, standby = self.stack.roles()
        standby.isolate()
        self.stack.writers[0].fill(2)
        standby.reconnect()

        standby.sh("until grep -q cs:SyncTarget /proc/drbd; do sleep 0.1; done; sleep 1")
        self.power_cut(victim, 0)

    def isolation(self, victim, seconds):
        victim.isolate()
        time.sleep(seconds)
        victim.reconnect()

    def link_cut(self, _, seconds):
        self.lab.cut_link()
        time.sleep(seconds)
        self.lab.cut_link(False)

    def revert(self, victim, _):
        """Reverts a disk whose writes the other copy has too. Reverting the only copy would lose them."""
        self.stack.wait_for_writes()
        (other,) = set(self.lab.guests) - {victim}
        unprotected = {record["nodeName"] for record in self.stack.records() if not are_protected([record])}
        if victim.name in unprotected:
            victim, other = other, victim
        if victim.name in unprotected:
            return False

        victim.revert()
        victim.boot()
        # If the other copy were interrupted before it continues alone, only an operator could choose.
        self.stack.wait_for_writes()
        other.snapshot()

    def agent_kill(self, victim, seconds):
        victim.kill_agent()
        time.sleep(seconds)
        victim.start_agent()

    def stall(self, victim, seconds):
        with victim.stalled():
            time.sleep(seconds)

    def move(self, *_):
        if not are_protected(self.stack.records()):
            return False

        try:
            self.lab.ctl(f"volume move --detach {self.stack.volumes[0]} --to {self.stack.roles()[1]}")
        except Failure as refusal:
            # A mirror is still protected while an earlier move stops its services.
            if f"the move of volume {self.stack.volumes[0]} is in progress" in str(refusal):
                return False
            raise

    def growth(self, *_):
        left, right = self.stack.records()[:2]
        if left["nodeName"] != right["nodeName"]:
            return False

        try:
            self.stack.deploy("--detach", size=f"{self.size + GROWTH_MIB}m")
        except Failure as refusal:
            # The cluster refuses to change a mirror until an earlier move has ended.
            if "its move is in progress" in str(refusal):
                return False
            raise
        self.size += GROWTH_MIB

    FAULTS = (power_cut, both_power_cuts, power_cut_in_resync, isolation, link_cut, revert, agent_kill, stall, move,
              growth)

    def is_in_sync(self, record):
        """Returns whether DRBD agrees with a record that says protected. A record lags behind a fault."""
        return all(Copy(guest, record).is_in_sync() for guest in self.lab.guests)

    def compare_admitted_copies(self):
        """Compares the copies that were admitted since the last call, and returns the records."""
        records = self.stack.records()
        for record in records:
            is_new = record["mirror"]["state"] == "MIRROR_STATE_PROTECTED" and admission(record) not in self.admissions
            if not is_new or not self.is_in_sync(record):
                continue

            if blocks := self.stack.differences(record):
                is_unchanged = self.is_in_sync(record) and admission(record) in map(admission, self.stack.records())
                assert not is_unchanged, f"the copies of {admission(record)} differ in {blocks}"
            else:
                self.admissions.add(admission(record))
        return records

    def watch(self, seconds):
        """Compares the copies that are admitted within some time. Ends early once there can be no more."""
        if seconds:
            self.lab.wait_for_nodes()

        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            records = self.compare_admitted_copies()
            if are_protected(records) and self.admissions.issuperset(map(admission, records)):
                return
            time.sleep(min(seconds, POLL_INTERVAL))

    def inject(self):
        fault, victim, seconds, pause = map(self.random.choice, (self.FAULTS, self.lab.guests, DURATIONS, PAUSES))
        records = self.compare_admitted_copies()
        states = ", ".join(f"{protection(record)} on {record['nodeName']}" for record in records)

        say(f"  {self.injected.total() + 1}: {fault.__name__}({victim}, {seconds} s) while {states}")
        if fault(self, victim, seconds) is False:
            return say("    skipped")

        self.injected[fault.__name__] += 1
        self.unprotected_faults += not are_protected(records)
        self.watch(pause)

    def run(self, count):
        each(self.lab.guests, Guest.snapshot)
        self.admissions.update(map(admission, self.stack.records()))
        initial = len(self.admissions)

        while self.injected.total() < count:
            self.inject()

        self.stack.settle()
        self.compare_admitted_copies()
        say(f"  {count} faults, {self.unprotected_faults} of them without protection: {dict(self.injected)}")
        say(f"  compared the copies at {len(self.admissions) - initial} admissions")


def rounds(seed, faults):
    """Returns a scenario for each round. The seeds count up, so a run can be split or resumed."""
    def scenario(seed, count):
        def run(lab, stack):
            Round(lab, stack, seed).run(count)

        run.__name__ = f"random_with_seed_{seed}"
        return run

    return [scenario(seed + index, min(ROUND_FAULTS, faults - done))
            for index, done in enumerate(range(0, faults, ROUND_FAULTS))]


WORKLOAD = Workload([LongLedger, Postgres], is_reused=False)
