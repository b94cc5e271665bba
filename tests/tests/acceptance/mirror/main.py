"""Tests mirrored volumes on the kernel's DRBD, in two emulated machines. Run it as root."""

import argparse
import os
import signal
import sys
import traceback

import benchmark
import faults
import guarantee
import operations
from clients import Postgres, Sqlite
from lab import REPOSITORY, Lab, say
from stack import Stack

GROUPS = {module.__name__: module.SCENARIOS for module in (guarantee, faults, operations)}
CHOICES = {**GROUPS, **{one.__name__: [one] for group in GROUPS.values() for one in group}}


def run_scenarios(lab, stack, scenarios):
    """Runs each scenario with both volumes protected on one primary. Returns those that failed."""
    failed = []
    with stack.writing():
        stack.settle()
        for scenario in scenarios:
            stack.move(stack.roles()[0])
            stack.settle()
            say(f"{scenario.__name__} (primary: {stack.roles()[0]})")
            try:
                with lab.clean_logs():
                    scenario(lab, stack)
                    stack.settle()
                say(f"  passed; acknowledged rows: {[len(writer.acknowledged) for writer in stack.writers]}")
            except Exception:
                failed.append(scenario.__name__)
                say(f"  FAILED: {traceback.format_exc()}")
                lab.describe()
                lab.repair()
                stack.settle()
    return failed


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", default=REPOSITORY / "target/release", help="directory of agent and ctl")
    parser.add_argument("--keep", metavar="DIR", help="use or create a lab in DIR, and leave it running")
    parser.add_argument("names", nargs="+", choices=[*CHOICES, "benchmark", "destroy"])
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    lab = Lab(args.keep or f"/tmp/shoal-mirror-{os.getpid()}")
    if args.names == ["destroy"]:
        return lab.destroy()
    try:
        if lab.dir.exists() and args.keep:
            lab.enter()
            lab.repair()
        else:
            lab.create(args.binaries)
            lab.form_cluster()
        say("deploying")
        stack = Stack(lab, "app", [Postgres, Sqlite])
        with lab.clean_logs():
            stack.deploy()
            stack.wait_for("PROTECTED")
            for guest in lab.guests:
                lab.wait_for_image(guest)
        if args.names == ["benchmark"]:
            benchmark.measure(lab, stack)
        elif failed := run_scenarios(lab, stack, [one for name in args.names for one in CHOICES[name]]):
            sys.exit(f"failed: {' '.join(failed)}")
    except Exception:
        lab.describe()
        raise
    finally:
        if not args.keep:
            lab.destroy()


if __name__ == "__main__":
    main()
