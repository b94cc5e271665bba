#!/usr/bin/env python3
"""Fails if product code searches a field that holds one of Shoal's own messages.

Any release may reword a message, so code must branch on a typed field instead. The check knows the
usual names of such fields, and does not follow their text into other variables.
"""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

FIELDS = (
    r"cancellation|cause|description|detail|error|fix|message|next_step|nextStep|origin|problem"
    r"|rawMessage|reason|summary|warning"
)
SEARCHES = (
    r"contains|starts_with|ends_with|strip_prefix|strip_suffix|r?split_once|trim_start_matches"
    r"|includes|startsWith|endsWith|match"
)
MATCH = re.compile(
    rf"(?:\.(?:{FIELDS})(?:\(\))?|\bwarning|\berror\.to_string\(\))\s*\??\.(?:{SEARCHES})\("
)
NOT_PRODUCT = re.compile(r"(^|/)(tests?|testing|generated|browser|fuzz)(/|\.rs$)|[._]tests?\.\w+$")
INLINE_TESTS = re.compile(r"^#\[cfg\(test\)\]\nmod \w+ \{", re.MULTILINE)

# The files that may search such a field, with the author of the text.
ALLOWED = {
    "agent/engine/src/backup.rs": "restic",
    "agent/engine/src/backup/restic.rs": "restic",
    "agent/image/src/build/source/git.rs": "git",
    "manager/core/src/store/old_formats.rs": "releases before format 12",
}


def product_files() -> list[str]:
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.check_output([*command, "*.rs", "*.ts", "*.tsx"], cwd=ROOT, text=True)
    return [
        path
        for path in listed.splitlines()
        if path not in ALLOWED and not NOT_PRODUCT.search(path) and (ROOT / path).exists()
    ]


def main() -> int:
    status = 0
    for path in product_files():
        code = INLINE_TESTS.split((ROOT / path).read_text())[0]
        for found in MATCH.finditer(code):
            line = code.count("\n", 0, found.start()) + 1
            print(f"{path}:{line}: searches the text of a message; store its kind in a typed field")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
