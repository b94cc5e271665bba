#!/usr/bin/env python3
"""Fails if a module imports from a higher layer. Test code is exempt."""

import re
import sys
from pathlib import Path

# The modules of each directory, lowest layer first. A module may use its own layer and those
# before it. Every module of these directories must be listed.
LAYERS = {
    "agent/src": "host config < cluster < engine < distribution < session metrics < api < server < daemon",
    "agent/src/engine": "client_disconnect < node < container < task < standalone < helper"
    " < build backup volume_steps < ops",
    "agent/image/src": "concurrency < oci < progress layer registry error < store < peers < signature"
    " < archive < local_images < transfer < build",
    "agent/network/src": "model < error < kernel < endpoint < overlay tunnel < firewall"
    " < conntrack_cleanup < proxy < engine",
}

REPOSITORY = Path(__file__).resolve().parent.parent
TEST_FILE = re.compile(r"(^|/)(\w*tests|testing|fuzz)(/|\.rs$)")
IGNORED_CODE = re.compile(r"^ *//[^\n]*|^#\[cfg\(test\)\]\n[^\n]*\{\n.*?^\}", re.M | re.S)
INNERMOST_GROUP = re.compile(r"((?:\w+::)+)\{([^{}]*)\}")


def flatten(code):
    """Expands import groups: `a::{b, c}` becomes `a::b, a::c`."""

    def expand(group):
        return ", ".join(group[1] + item.strip() for item in group[2].split(",") if item.strip())

    while INNERMOST_GROUP.search(code):
        code = INNERMOST_GROUP.sub(expand, code)
    return code


def imports(file, module):
    """Yields the `crate::` and `super::` paths in `file`, relative to the crate root."""
    code = flatten(IGNORED_CODE.sub("", file.read_text()))
    for prefix, rest in re.findall(r"\b(crate::|(?:super::)+)(\w+(?:::\w+)*)", code):
        base = () if prefix == "crate::" else module[: -prefix.count("super")]
        yield base + tuple(rest.split("::"))


def reexports(file):
    """Maps each name that `file` imports to the first segment of its path."""
    statements = " ".join(re.findall(r"^(?:pub\S* )?use [^;]*;", file.read_text(), re.M))
    return {name: top for top, name in re.findall(r"(\w+)(?:::(\w+))+", flatten(statements))}


def violations(directory, order):
    """Yields a message for each upward import and each unlisted module in `directory`."""
    rank = {name: i for i, layer in enumerate(order.split("<")) for name in layer.split()}
    source_root = next(path for path in (directory, *directory.parents) if path.name == "src")
    scope = directory.relative_to(source_root).parts
    candidates = (directory.with_suffix(".rs"), directory / "lib.rs", directory / "main.rs")
    parent = next(file for file in candidates if file.exists())
    defined_in = reexports(parent)
    for file in directory.rglob("*.rs"):
        name = str(file.relative_to(REPOSITORY))
        if file == parent or TEST_FILE.search(name):
            continue
        module = file.relative_to(source_root).with_suffix("").parts
        importer = module[len(scope)]
        if importer not in rank:
            yield f"{name}: `{importer}` has no layer; add it to scripts/layers.py"
            continue
        for path in imports(file, module):
            if len(path) > len(scope) and path[: len(scope)] == scope:
                target = path[len(scope)]
                if rank.get(target, rank.get(defined_in.get(target), 0)) > rank[importer]:
                    yield f"{name}: upward import of {'::'.join(path)}"


if __name__ == "__main__":
    found = {v for path, order in LAYERS.items() for v in violations(REPOSITORY / path, order)}
    sys.exit("\n".join(sorted(found)) or None)
