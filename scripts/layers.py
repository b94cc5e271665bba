#!/usr/bin/env python3
"""Enforces the dependency rules of docs/internals/code-map.md.

Fails if a module imports from a higher layer, if modules import each other in a cycle, or if a crate
depends on a crate in a higher top-level directory. Also fails if a module bypasses a wrapper of
docs/internals/panics.md. Test code is exempt from all rules but the one for crates.
"""

import graphlib
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

# The modules of each directory, lowest layer first. A module may use its own layer and those
# before it. Every module of these directories must be listed. A nested directory counts as
# one module of its parent, and needs its own entry for the imports inside it to be checked.
# Modules joined by `+` may import each other.
LAYERS = {
    "manager/core/src": "clock_random store < rules ingress"
    " < volume backup_policy allocator scheduler orchestrator mirror < conflict < volume_operation < backup"
    " < alert control_loops < image secrets_configs network node standalone_container deploy stack view watch"
    " < access consequence dispatch < git_source < restore < operation",
    "manager/core/src/rules": "budget mounts name lookup origin settings version cron_schedule cloud_metadata encryption"
    " host_features full_disk oom_kills raft_membership lockout node_shutdown template_catalog space_claim job_retries traffic"
    " < image_policy revision deployed_revisions payload_version file_updates network_change cutover placement colocation"
    " < edge host_firewall network_path",
    "manager/core/src/ingress": "backends proxy_protocol floating_address < access former_routes"
    " < forward_auth+health < maintenance certificates+dashboard+dns < check",
    "manager/core/src/backup_policy": "storage validate < keys+cluster < repository warnings < gaps < coverage",
    "manager/core/src/conflict": "scope table < backups stacks standing volumes < admission",
    "manager/core/src/backup": "retention check turn < history+begin+schedule+record+run+continuous",
    "manager/core/src/stack": "history < rollout built_images < commit",
    "manager/core/src/git_source": "error findings inputs build_node image_update release"
    " < obstacle validate additions job_settings commit_status < machine < follow branches"
    " < submit < edit+requests+preview",
    "manager/core/src/restore": "replay < restore_point volume_restore < stack_restore recovery",
    "manager/core/src/operation": "canary stack_rollout stack_clone < control",
    "agent/src": "host config < cluster < distribution < session metrics < api < server check git_runner < daemon",
    "agent/engine/src": "host client_disconnect directory_size log_driver log_reads postgres span"
    " < volume log_shipper request_logs task_logs < node"
    " < container mirrors < task < standalone < helper < build backup check git volume_steps wal_backup"
    " < ops < grpc",
    "agent/image/src": "concurrency < oci < progress layer registry error < store < peers < signature"
    " < archive < local_images < transfer < build",
    "agent/network/src": "model < error journal < kernel < endpoint < floating overlay tunnel < firewall"
    " < conntrack_cleanup < proxy < engine",
}
# The top-level directories, lowest first. A crate may use its own directory and those before it.
DIRECTORIES = ("proto", "compose", "manager", "agent", "ctl", "examples", "tests")
# Library items that only their wrappers may use: a pattern, the replacement, and the exempt paths.
WRAPPED = [
    (
        r"tonic::transport::(channel::)?(Channel|Endpoint)\b",
        "shoal_rpc::dial",
        ("proto/rpc/src/dial",),
    ),
    (
        r"client::conn::http2\b",
        "shoal_rpc::dial, or call sanitize_response and exempt the file",
        # The ingress and health checks do not parse the gRPC status of responses.
        (
            "proto/rpc/src/client/connection.rs",
            "agent/docker-api/src/buildkit/session/registry.rs",
            "agent/engine/src/container/health/http.rs",
            "agent/ingress/",
        ),
    ),
    (
        r"(std|tokio)::sync::\w*Mutex",
        "shoal_lock or shoal_spawn::sync",
        # The descriptors' cache only gains complete entries.
        ("proto/spawn/", "proto/src/api/descriptor.rs"),
    ),
    (
        r"(std|tokio)::sync::RwLock\b",
        "shoal_lock",
        # These locks guard no value.
        ("agent/engine/src/backup/locks.rs", "agent/image/src/store/cache_mounts.rs"),
    ),
    (r"\bparking_lot::", "shoal_lock", ("proto/lock/",)),
    (
        r"\bLogReader::open\b",
        "shoal_engine::AsyncLogReader",
        ("agent/runtime/", "agent/engine/src/log_reads.rs"),
    ),
    (r"\bsend_(modify|if_modified)\b", "shoal_spawn::sync::Modify", ("proto/spawn/",)),
]
PROGRAM_DIRECTORIES = ("agent", "compose", "ctl", "manager", "proto")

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


def reexports(file, scope):
    """Maps each name that `file`, the module `scope`, imports to the first segment of its path.

    The module of a glob import is mapped under `*`.
    """
    code = IGNORED_CODE.sub("", file.read_text())
    statements = flatten(" ".join(re.findall(r"^(?:pub\S* )?use [^;]*;", code, re.M)))
    statements = re.sub(rf"\b(self|{'::'.join(('crate', *scope))})::", "", statements)
    paths = re.findall(r"(\w+)(?:::(\w+|\*))+(?: as (\w+))?|(\w+) as (\w+)", statements)
    return {alias or name or renamed: top or module for top, name, alias, module, renamed in paths}


def module_violations(directory, order):
    """Yields a message for each upward import, unlisted module and cycle in `directory`."""
    rank = {name: i for i, layer in enumerate(order.split("<")) for name in re.findall(r"\w+", layer)}
    group = {name: names for names in order.split() for name in names.split("+")}
    source_root = next(path for path in (directory, *directory.parents) if path.name == "src")
    scope = directory.relative_to(source_root).parts
    candidates = (directory.with_suffix(".rs"), directory / "lib.rs", directory / "main.rs")
    parent = next(file for file in candidates if file.exists())
    defined_in = reexports(parent, scope)
    if defined_in.get("*") in rank:
        yield f"{parent.relative_to(REPOSITORY)}: a glob import hides layers; list the names"
    # For each module, the modules of its own layer that it uses, each with one such import.
    peers = {group[name]: {} for name in rank}
    for file in sorted(directory.rglob("*.rs")):
        name = str(file.relative_to(REPOSITORY))
        if file == parent or TEST_FILE.search(name):
            continue
        module = file.relative_to(source_root).with_suffix("").parts
        importer = module[len(scope)]
        if importer not in rank:
            yield f"{name}: `{importer}` has no layer; add it to scripts/layers.py"
            continue
        for path in imports(file, module):
            if len(path) <= len(scope) or path[: len(scope)] != scope:
                continue
            target = path[len(scope)]
            target = target if target in rank else defined_in.get(target)
            if target not in rank or group[target] == group[importer]:
                continue
            if rank[target] > rank[importer]:
                yield f"{name}: upward import of {'::'.join(path)}"
            elif rank[target] == rank[importer]:
                peers[group[importer]][group[target]] = f"{name} imports {'::'.join(path)}"
    try:
        graphlib.TopologicalSorter(peers).prepare()
    except graphlib.CycleError as error:
        cycle = error.args[1][::-1]
        yield "import cycle: " + ", ".join(peers[a][b] for a, b in zip(cycle, cycle[1:]))


def crate_violations() -> Iterator[str]:
    """Yields a message for each dependency on a crate in a higher top-level directory."""
    command = ["cargo", "metadata", "--format-version=1", "--no-deps", "--offline"]
    for package in json.loads(subprocess.check_output(command, cwd=REPOSITORY))["packages"]:
        crate = Path(package["manifest_path"]).parent.relative_to(REPOSITORY)
        for dependency in package["dependencies"]:
            if "path" not in dependency:
                continue
            used = Path(dependency["path"]).relative_to(REPOSITORY)
            is_test_helper = dependency["kind"] == "dev" and used.parts[0] == "tests"
            if DIRECTORIES.index(used.parts[0]) > DIRECTORIES.index(crate.parts[0]) and not is_test_helper:
                yield f"{crate}: upward dependency on {used}"


def wrapper_violations():
    """Yields a message for each use of an item in `WRAPPED` outside its exempt paths."""
    files = (file for directory in PROGRAM_DIRECTORIES for file in (REPOSITORY / directory).rglob("*.rs"))
    for file in files:
        name = str(file.relative_to(REPOSITORY))
        if "/src/" not in name or "/generated/" in name or TEST_FILE.search(name):
            continue
        code = flatten(IGNORED_CODE.sub("", file.read_text()))
        for pattern, replacement, exempt in WRAPPED:
            used = re.search(pattern, code)
            if used and not name.startswith(exempt):
                yield f"{name}: instead of {used[0]}, use {replacement}"


if __name__ == "__main__":
    found = {*crate_violations(), *wrapper_violations()}
    for path, order in LAYERS.items():
        found.update(module_violations(REPOSITORY / path, order))
    sys.exit("\n".join(sorted(found)) or None)
