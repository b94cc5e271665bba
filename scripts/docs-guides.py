#!/usr/bin/env python3
"""Generates the index docs/guides/README.md from docs/SUMMARY.md, and limits the number of guides.

With --check, changes nothing and fails if the index is out of date.
"""
import re
import sys
from pathlib import Path

DOCS = Path(__file__).resolve().parent.parent / "docs"
INDEX = DOCS / "guides" / "README.md"
MAX_GUIDES = 70

INTRODUCTION = """\
# Guides

<!-- Generated from docs/SUMMARY.md by "make docs-generate". Do not edit. -->

Run `ctl` as root or as a member of the `shoal` group, on a manager unless the guide says otherwise.
Commands such as `agent`, `systemctl` and `apt` need root. Most examples use a stack named `shop`.

Examples with `busybox` set `stop_grace_period: 0s` so that they stop immediately. Omit it for real
services, which need time to shut down.
"""


def index():
    """Returns the index, with a heading for each group of the summary's part "Guides"."""
    part = (DOCS / "SUMMARY.md").read_text().split("\n# Guides\n")[1].split("\n# ")[0]
    text = INTRODUCTION
    for title, target in re.findall(r"^ *- \[(.+)\]\((.*)\)$", part, re.M):
        if not target:
            text += f"\n## {title}\n\n"
        elif DOCS / target != INDEX:
            text += f"- [{title}]({target.removeprefix('guides/')})\n"
    return text


def main():
    guides = set(INDEX.parent.rglob("*.md")) - {INDEX}
    if len(guides) > MAX_GUIDES:
        sys.exit(
            f"docs/guides has {len(guides)} guides, and the limit is {MAX_GUIDES}; "
            "add a section to the guide for the same task instead of a page"
        )

    if sys.argv[1:] != ["--check"]:
        INDEX.write_text(index())
    elif INDEX.read_text() != index():
        sys.exit('docs/guides/README.md is out of date; run "make docs-generate" to update it')


if __name__ == "__main__":
    main()
