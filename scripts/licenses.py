#!/usr/bin/env python3
"""licenses.py TARGET PROGRAM...: prints the license notices of the programs' third-party code.

deny.toml decides which licenses are allowed. This script collects their texts from the crates.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
NOTICE_FILE = re.compile(r"(licen[cs]e|unlicense|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)
# These files cover tools that are not compiled, and the alternative to the BSD license of zstd.
NOT_APPLICABLE = re.compile(r"xz/COPYING\.L?GPL|liblz4/(?!lib/)|zstd/COPYING")
RULE = "=" * 80


def output(*command):
    return subprocess.run(command, cwd=ROOT, check=True, text=True, stdout=subprocess.PIPE).stdout


def linked_crates(target, programs):
    packages = [f"--package=shoal-{program}" for program in programs]
    tree = output("cargo", "tree", "-q", *packages, "--target", target, "--prefix=none", "--edges=normal,no-proc-macro")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(output("cargo", "metadata", "-q", "--format-version=1", "--filter-platform", target))
    return [crate for crate in metadata["packages"]
            if (crate["name"], "v" + crate["version"]) in linked
            and crate["id"] not in metadata["workspace_members"]]


def notices(crate):
    """Returns the crate's license texts, including those of bundled C libraries."""
    files = sorted(Path(crate["manifest_path"]).parent.rglob("*"))
    texts = [file.read_text("utf-8", "replace").strip() for file in files
             if NOTICE_FILE.match(file.name) and file.is_file() and not NOT_APPLICABLE.search(str(file))]
    if texts:
        return texts
    if not re.search("MIT|Apache-2.0", crate["license"] or ""):
        sys.exit(f"error: the crate {crate['name']} has no license file")
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    return [f"Copyright {authors}.\nThe crate has no license file. Its license is reproduced in this document."]


def toolchain_notices(target):
    """Yields the names and licenses of the libraries that Zig links into a cross build."""
    for zig in ROOT.glob("target/cross/zig/lib/python*/site-packages/ziglang"):
        yield "Zig's compiler runtime https://ziglang.org", zig / "LICENSE"
        if "linux" in target:
            yield "LLVM libunwind https://llvm.org", zig / "lib/libunwind/LICENSE.TXT"
        if "musl" in target:
            yield "musl https://musl.libc.org", zig / "lib/libc/musl/COPYRIGHT"


def main(target, *programs):
    sys.stdout.reconfigure(encoding="utf-8")
    users = defaultdict(set)
    for crate in linked_crates(target, programs):
        for text in notices(crate):
            source = crate["repository"] or ""
            users[text].add(f"{crate['name']} {crate['version']} ({crate['license']}) {source}".strip())
    for name, file in toolchain_notices(target):
        users[file.read_text("utf-8").strip()].add(name)
    print("Shoal contains the Rust standard library (MIT OR Apache-2.0, copyright The Rust Project\n"
          "Developers) and the following software. The source code is available at the addresses shown.")
    for text, crates in users.items():
        print("", RULE, *sorted(crates), RULE, text, sep="\n")
    dashboard = (ROOT / "agent/dashboard/dist/licenses.txt").read_text("utf-8")
    print("", RULE, "JavaScript packages in the dashboard", RULE, dashboard, sep="\n")


main(*sys.argv[1:])
