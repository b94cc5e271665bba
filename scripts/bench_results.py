"""Reads the samples that scripts/bench.sh writes, and merges them with the published results.

Results are a dictionary of `figures`, the `environments` in which their parts ran, by part, and the
names of the `incomplete` parts. A part's figures never combine samples from different machines.
"""

import json
import re
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parent.parent
# Comparisons with an older Docker Engine appear only in their section, and never meet a target.
MIN_DOCKER_VERSION = 28
DOCKER_PEERS = ("Docker", "Docker Swarm", "dockerd alone", "a restart under Docker")


def listed_parts():
    table = re.search(r'parts="\\\n(.*?)"', (ROOT / "scripts/bench.sh").read_text(), re.S)[1]
    return [line.split()[0] for line in table.splitlines()]


def summary(samples):
    values = {"median": median(samples), "min": min(samples), "max": max(samples)}
    return {key: float(f"{value:.5g}") for key, value in values.items()} | {"samples": len(samples)}


def read_lines(file):
    """Returns a part's header, followed by its figures and, if it has succeeded, its duration."""
    return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


def is_same_machine(first, second):
    return all(first[key] == second[key] for key in ("Machine", "System", "Filesystem"))


def earlier_values(lines, environment):
    """Returns the summaries in the file of an earlier revision by name, if it ran in `environment`."""
    if not lines or not is_same_machine(lines[0]["environment"], environment):
        return {}
    revision = {"revision": lines[0]["revision"][:8]}
    return {line["name"]: summary(line["shoal"]) | revision for line in lines if line.get("shoal")}


def part_figures(header, measured, before):
    """Returns the figures of one part. Comparisons that share Shoal's samples become one figure."""
    figures = {}
    for line in measured:
        origin = {"part": header["part"], "section": line["section"] or header["section"]}
        new = line | origin | {"shoal": summary(line["shoal"]), "peers": {}}
        figure = figures.setdefault((origin["section"], line["name"], *line["shoal"]), new)
        figure["peers"] |= {name: summary(samples) for name, samples in line["peers"].items() if samples}
        if line["name"] in before:
            figure["before"] = before[line["name"]]
    return list(figures.values())


def collect(directory):
    """Combines the files of the parts in `directory`."""
    results = {"environments": {}, "incomplete": [], "figures": []}
    for part in listed_parts():
        name = part.replace("/", "-")
        lines = read_lines(directory / f"{name}.jsonl")
        if not lines:
            continue

        environment = results["environments"][part] = lines[0]["environment"]
        measured = [line for line in lines if line.get("shoal")]
        if not measured or "seconds" not in lines[-1]:
            results["incomplete"].append(part)
        before = earlier_values(read_lines(directory / f"{name}.before.jsonl"), environment)
        results["figures"] += part_figures(lines[0], measured, before)
    return results


def updated(published, new):
    """Replaces the published parts that `new` has, and keeps the others."""
    results = {"environments": {}, "incomplete": [], "figures": []}
    for part in listed_parts():
        source = new if part in new["environments"] else published
        if part in source["environments"]:
            results["environments"][part] = source["environments"][part]
        if part in source["incomplete"] or part not in source["environments"]:
            results["incomplete"].append(part)
        results["figures"] += [figure for figure in source["figures"] if figure["part"] == part]
    return results


def find(results, part, name):
    """Returns the first figure of `part` whose name starts with `name`, or `None`."""
    figures = (figure for figure in results["figures"] if figure["part"] == part)
    return next((figure for figure in figures if figure["name"].startswith(name)), None)


def docker_version(results, figure):
    """Returns the major and minor version of the Docker Engine that ran with the figure's part."""
    return re.search(r"Docker Engine (\d+\.\d+)", results["environments"][figure["part"]]["Peers"])[1]


def peer_name(results, figure, peer):
    """Returns the name of a figure's peer, with the version if it is Docker."""
    if peer not in DOCKER_PEERS:
        return peer
    return re.sub("Docker Swarm|Docker|dockerd", rf"\g<0> {docker_version(results, figure)}", peer)


def is_outdated(results, figure, peer):
    return peer in DOCKER_PEERS and float(docker_version(results, figure)) < MIN_DOCKER_VERSION
