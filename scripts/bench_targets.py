"""The performance targets, and how a figure is compared with its target.

Figures are the dictionaries that `collect` in bench_results.py returns.
"""

from dataclasses import dataclass

import bench_results


@dataclass
class Target:
    """A limit on one figure, or on its ratio to a peer, to another figure or to its earlier value."""

    part: str
    # The start of the figure's name.
    name: str
    # At most or at least this value, according to the figure.
    limit: float
    peer: str = ""
    # The figure that is the denominator, and the words for it.
    base: tuple[str, str] | None = None
    # Whether the denominator is the result of an earlier revision on the same machine.
    is_relative: bool = False


TARGETS = [
    Target("host/containers", "run --rm with a network", 0.08, "Docker"),
    Target("cluster/rollout", "deploy one replica", 0.10, "Docker Swarm"),
    Target("cluster/rollout", "scale from 1 to 30", 0.10, "Docker Swarm"),
    Target("cluster/rollout", "update 30 tasks", 0.06, "Docker Swarm"),
    Target("cluster/rollout", "remove 30 tasks", 0.03, "Docker Swarm"),
    Target("cluster/rollout", "daemon RSS after", 0.5, "dockerd alone"),
    Target("cluster/application", "first deploy", 0.2, "Docker Swarm"),
    Target("cluster/application", "one-line change", 0.25, "Docker Swarm"),
    Target("cluster/application", "daemons start after a reboot", 0.25, "Docker Swarm"),
    Target("cluster/application", "idle CPU", 0.3, "Docker Swarm"),
    Target("network/published", "published port from outside: connection per request", 1.0, "Docker"),
    Target("network/names", "DNS for cluster names: throughput", 0.95, "dnsmasq"),
    Target("cluster/wal", "pgbench", 0.97, "without the key"),
    Target("cluster/wal", "uploads of an idle database", 0),
    *(Target("cluster/wal", f"replay of a {size} log", 1.2, "PostgreSQL alone") for size in ("small", "large")),
    Target("cluster/agents", "remove all containers", 0.5, is_relative=True),
    Target("cluster/agents", "mean idle worker CPU", 0.5, is_relative=True),
    *(
        Target("host/logs", f"CPU time of {work} for {megabytes} MB", limit, peer)
        for work, limit, peer in [
            ("logs --tail 10", 1.0, "Docker"),
            ("logs --since 1s", 1.0, "Docker"),
            ("ctl logs", 0.1, "Docker"),
            ("the Docker API's logs", 0.1, "Docker"),
            ("service logs", 0.1, "Docker"),
            ("service logs --grep", 3.0, "plain grep"),
        ]
        for megabytes in (50, 500)
    ),
    # These are the same for both sizes, with a fifth for noise.
    *(
        Target("host/logs", f"CPU time of {work} for 500 MB", 1.2, base=(f"CPU time of {work} for 50 MB", "50 MB"))
        for work in ("logs --tail 10", "logs --since 1s")
    ),
    Target("host/logs", "agent growth while reading 500 MB", 16),
    Target("host/manager-start", "a manager's start after 400 deploys of a 900 kB config: peak RSS", 150),
    Target("features", "cached build with 200 ignore rules, 50000 files", 2, "no rules"),
    Target("features", "unchanged build of ten services, 50000 files", 1.5, "one service"),
    Target("features", "Git sync that reads one file, 50000 files", 2, "git"),
    Target("features", "remove stacks, 100 stacks", 1, "deploying them"),
    Target("features", "unchanged backup, 5000 files", 1.5, "restic"),
    Target("features", "cold build, 50000 files", 1.5, "tar and gzip"),
    # These must stay as they are, with a tenth for noise. Timeouts determine the first two, 1.3 s and
    # 4.4 s, so they hold on any machine.
    Target("cluster/leader", "leader partitioned -> next write", 1.43),
    Target("cluster/leader", "leader partitioned -> tasks rescheduled", 4.84),
    Target(
        "network/services",
        "scale up to first response beside 1000 ",
        1.1,
        base=("scale up to first response beside 10 ", "10 services"),
    ),
]


def parts():
    return list(dict.fromkeys(target.part for target in TARGETS))


def relative_parts():
    """Lists the parts that must also be measured at an earlier revision."""
    return list(dict.fromkeys(target.part for target in TARGETS if target.is_relative))


def reference(target, figure, results):
    """Returns the name and the samples' summary of the target's denominator, or `None` if it is missing."""
    if target.is_relative:
        before = figure.get("before")
        return before and (f"revision {before['revision']}", before)
    if target.base:
        base = bench_results.find(results, target.part, target.base[0])
        return base and (target.base[1], base["shoal"])
    if target.peer in figure["peers"] and not bench_results.is_outdated(results, figure, target.peer):
        return bench_results.peer_name(results, figure, target.peer), figure["peers"][target.peer]
    return None


def is_ratio(target):
    return bool(target.peer or target.base or target.is_relative)


def is_met(target, figure, value):
    return value <= target.limit if figure["better"] == "lower" else value >= target.limit
