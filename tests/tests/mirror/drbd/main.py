"""Tests mirrored volumes on the kernel's DRBD, in two emulated machines. Run it as root."""

import argparse
import itertools
import os
import signal
import sys
import traceback

import benchmark
import choices
import damage
import faults
import groups
import guarantee
import operations
import random_run
import recovery
import returns
import upgrade
from lab import REPOSITORY, Lab, say
from stack import Stack

GROUPS = guarantee, faults, operations, returns, damage, groups, choices, recovery
# The scenarios that each name selects, with their workloads.
SELECTIONS = {
    **{group.__name__: [(group.WORKLOAD, scenario) for scenario in group.SCENARIOS] for group in GROUPS},
    **{scenario.__name__: [(group.WORKLOAD, scenario)] for group in GROUPS for scenario in group.SCENARIOS},
}


def passes(lab, stack, scenario):
    """Runs a scenario with all volumes protected on one primary. They must be protected again at its end."""
    stack.wait_for("PROTECTED")
    stack.move(stack.roles()[0])
    stack.settle()

    say(f"{scenario.__name__} (primary: {stack.roles()[0]})")
    try:
        with lab.clean_logs():
            scenario(lab, stack)
            stack.settle()
            stack.compare_copies()
    except Exception:
        say(f"  FAILED: {traceback.format_exc()}")
        lab.describe()
        lab.repair()
        return False

    say(f"  passed; acknowledged rows: {[len(writer.acknowledged) for writer in stack.writers]}")
    return True


def run_on_new_stack(lab, workload, scenarios):
    """Returns the names of the scenarios that failed."""
    stack = Stack(lab, "app", workload.kinds)
    stack.start()
    with stack.writing():
        return [scenario.__name__ for scenario in scenarios if not passes(lab, stack, scenario)]


def run_scenarios(lab, selected):
    """Returns the names of the scenarios that failed."""
    failed = []
    for workload, pairs in itertools.groupby(selected, key=lambda pair: pair[0]):
        scenarios = [scenario for _, scenario in pairs]
        for batch in [scenarios] if workload.is_reused else [[scenario] for scenario in scenarios]:
            failed += run_on_new_stack(lab, workload, batch)
    return failed


def select(args):
    rounds = [(random_run.WORKLOAD, scenario) for scenario in random_run.rounds(args.seed, args.faults)]
    selections = {**SELECTIONS, "random": rounds}
    return [pair for name in args.names for pair in selections.get(name, [])]


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", default=REPOSITORY / "target/release", help="directory of agent and ctl")
    parser.add_argument("--old-binaries", metavar="DIR", help="agent and ctl from which the scenario upgrade starts")
    parser.add_argument("--keep", metavar="DIR", help="use or create a lab in DIR, and leave it running")
    parser.add_argument("--upgrade", action="store_true", help="first replace the binaries of the kept lab")
    parser.add_argument("--seed", type=int, default=1, help="seed of the random run's first round")
    parser.add_argument("--faults", type=int, default=30, help="number of faults in the random run")
    parser.add_argument("names", nargs="+",
                        choices=[*SELECTIONS, "random", "upgrade", *benchmark.BENCHMARKS, "destroy"])

    args = parser.parse_args()
    if ("upgrade" in args.names) != bool(args.old_binaries):
        parser.error("the scenario upgrade and --old-binaries need each other")
    return args


def main():
    args = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    lab = Lab(args.keep or f"/tmp/shoal-mirror-{os.getpid()}")
    if args.names == ["destroy"]:
        return lab.destroy()

    try:
        if lab.dir.exists() and args.keep:
            lab.enter()
            lab.repair()
            if args.upgrade:
                lab.upgrade(args.binaries)
        else:
            lab.create(args.old_binaries or args.binaries)
            lab.form_cluster()

        if args.old_binaries:
            upgrade.verifies_old_mirror(lab, args.binaries)
        failed = run_scenarios(lab, select(args))
        benchmark.measure(lab, args.names)
        if failed:
            sys.exit(f"failed: {' '.join(failed)}")
    except Exception:
        lab.describe()
        raise
    finally:
        if not args.keep:
            lab.destroy()


if __name__ == "__main__":
    main()
