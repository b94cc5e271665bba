#!/usr/bin/env python3
"""Generates docs/reference/cli and its SUMMARY.md entries from the --help of the built binaries.

With --check, changes nothing and fails if a page is out of date.
"""
import functools
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGES = ROOT / "docs/reference/cli"
SUMMARY = ROOT / "docs/SUMMARY.md"
NOTICE = "<!-- Generated from --help by `make docs-generate`. Do not edit. -->\n\n"


@functools.cache
def help_text(command):
    program, *words = command.split()
    # "ctl --help" is only an overview.
    arguments = ["help", "--all"] if command == "ctl" else [*words, "--help"]
    # The help depends on environment variables and the terminal width, so hide both.
    text = subprocess.run(
        [ROOT / "target/debug" / program, *arguments],
        env={}, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", check=True,
    ).stdout
    return re.sub(r" +$", "", text, flags=re.M).strip()


def subcommands(command):
    lists = re.findall(r"^(?:\w+ )?Commands:\n((?: .*\n)+)", help_text(command), re.M)
    names = re.findall(r"^  (\S+)", "".join(lists), re.M)
    return [f"{command} {name}" for name in sorted(names) if name != "help"]


def summary(command):
    return " ".join(help_text(command).split("\n\n")[0].split())


def table(links):
    rows = (f"| [`{command}`]({link}) | {summary(command)} |\n" for command, link in links.items())
    return "| Command | Description |\n| --- | --- |\n" + "".join(rows)


def anchor(command):
    return "#" + command.replace(" ", "-")


def section(command, level):
    """Renders a command and its subcommands."""
    children = subcommands(command)
    parts = [f"{'#' * level} {command}\n\n```text\n{help_text(command)}\n```\n"]
    return "\n".join(parts + [section(child, level + 1) for child in children])


def render():
    """Returns the expected content of each file."""
    commands = subcommands("ctl")
    groups = {command: command.split()[1] + ".md" for command in commands if subcommands(command)}
    pages = {file: (group, section(group, 1)) for group, file in groups.items()}

    # A shortcut such as `ctl run` links to the grouped command with the same description.
    grouped = {
        summary(child): file + anchor(child)
        for group, file in groups.items() for child in subcommands(group)
    }
    top_level = [command for command in commands if command not in groups]
    links = {name: grouped.get(summary(name), "other.md" + anchor(name)) for name in top_level}
    others = [section(name, 2) for name in top_level if summary(name) not in grouped]
    pages["other.md"] = ("Other ctl commands", "\n".join(["# Other ctl commands\n", *others]))
    pages["agent.md"] = ("agent", section("agent", 1))

    files = {PAGES / file: NOTICE + text for file, (_, text) in pages.items()}
    options = help_text("ctl").split("Options:\n")[-1]
    files[PAGES / "README.md"] = (
        f"{NOTICE}# Command line reference\n\n"
        "`ctl` manages the cluster. For the daemon's flags, see [`agent`](agent.md).\n\n"
        f"## Command groups\n\n{table(groups)}\n## Top-level commands\n\n{table(links)}\n"
        f"## Global options\n\n```text\n{options}\n```\n"
    )
    entries = "".join(f"  - [{name}](reference/cli/{file})\n" for file, (name, _) in pages.items())
    files[SUMMARY] = re.sub(
        r"(?<=\(reference/cli/README\.md\)\n)(  - .*\n)*", entries, SUMMARY.read_text()
    )
    return files


def main():
    files = render()
    stale = [path for path, text in files.items() if not path.exists() or path.read_text() != text]
    obsolete = [path for path in PAGES.glob("*.md") if path not in files]
    if "--check" in sys.argv and stale + obsolete:
        names = ", ".join(str(path.relative_to(ROOT)) for path in stale + obsolete)
        sys.exit(f'error: out of date: {names}; run "make docs-generate"')
    PAGES.mkdir(exist_ok=True)
    for path in stale:
        path.write_text(files[path])
    for path in obsolete:
        path.unlink()


if __name__ == "__main__":
    main()
