"""The performance targets, and the table that compares two sets of results with them.

Results are the dictionaries that `collect` in bench-page.py returns.
"""

from dataclasses import dataclass


@dataclass
class Target:
    """A limit on one figure, or on its ratio to a peer, to another figure or to its earlier value."""

    part: str
    # The start of the figure's name.
    name: str
    # At most or at least this value, according to the figure. `None`: no worse than before.
    limit: float | None
    peer: str = ""
    # The figure that is the denominator, and the words for it.
    base: tuple[str, str] | None = None
    # Whether `limit` is a fraction of the earlier value.
    is_relative: bool = False


TARGETS = [
    Target("host/containers", "run --rm with a network", 0.07, "Docker"),
    Target("cluster/rollout", "deploy one replica", 0.06, "Docker Swarm"),
    Target("cluster/rollout", "scale from 1 to 30", 0.05, "Docker Swarm"),
    Target("cluster/rollout", "update 30 tasks", 0.05, "Docker Swarm"),
    Target("cluster/rollout", "remove 30 tasks", 0.04, "Docker Swarm"),
    Target("cluster/rollout", "daemon RSS after", 0.36, "dockerd alone"),
    Target("network/traffic", "one host: TCP throughput", 0.95, "Docker"),
    Target("network/traffic", "two hosts: TCP throughput", 0.95, "Docker"),
    Target("network/published", "published port from outside: connection per request", 0.95, "Docker"),
    Target("network/encryption", "Encrypted TCP throughput", 0.8, "bare tunnel"),
    Target("host/images", "pull of", None, "Docker"),
    Target("host/images", "push of a newly built layer", None, "Docker"),
    Target("host/builds", "build of 20 small steps", None, "Docker"),
    Target("host/builds", "cached rebuild", None, "Docker"),
    Target("cluster/leader", "leader partitioned -> next write", None),
    Target("cluster/leader", "leader partitioned -> tasks rescheduled", None),
    Target(
        "network/services",
        "scale up to first response beside 1000 ",
        1.25,
        base=("scale up to first response beside 10 ", "10 services"),
    ),
    Target("rules", "firewall with 3000 services: add", 1.5, base=("firewall with 10 services: add", "10 services")),
    Target("rules", "firewall with 10000 services: load", 3000),
    Target("cluster/agents", "deploy 1000 containers", 0.5, is_relative=True),
    Target("cluster/agents", "remove all containers", 0.25, is_relative=True),
    Target(
        "scale",
        "5000 nodes and 100000 tasks: manager CPU",
        15,
        base=("500 nodes and 10000 tasks: manager CPU", "a tenth of both"),
    ),
]


def parts():
    return list(dict.fromkeys(target.part for target in TARGETS))


def measure(target, results):
    """Returns the target's figure and the value that its limit applies to, or `None` if either is missing."""

    def find(name):
        figures = [figure for figure in results["figures"] if figure.get("part") == target.part]
        figures = [figure for figure in figures if not target.peer or target.peer in figure["peers"]]
        return next((figure for figure in figures if figure["name"].startswith(name)), None)

    figure, divisor = find(target.name), 1
    if figure and target.peer:
        divisor = figure["peers"][target.peer]["median"]
    elif target.base:
        divisor = (base := find(target.base[0])) and base["shoal"]["median"]
    return (figure, figure["shoal"]["median"] / divisor) if figure and divisor else None


def is_met(target, before, after, noise):
    """Compares the results of `measure`. Returns `None` if the limit needs a missing earlier value."""
    (figure, value), limit = after, target.limit
    if limit is None or target.is_relative:
        if not before:
            return None
        limit = before[1] * (limit or noise)
    return value <= limit if figure["better"] == "lower" else value >= limit
