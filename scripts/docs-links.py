#!/usr/bin/env python3
"""Checks links and anchors in Markdown files, and that SUMMARY.md lists every page."""
import collections
import os
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"


def markdown_files():
    for directory, children, names in os.walk(ROOT):
        children[:] = sorted(set(children) - {".git", "node_modules", "target"})
        yield from (Path(directory, name) for name in sorted(names) if name.endswith(".md"))


def prose(page):
    """Returns the text of a page without its code blocks."""
    return re.sub(r"^[ >]*```.*?^[ >]*```", "", page.read_text(), flags=re.M | re.S)


def anchors(page):
    """Yields the heading IDs that GitHub and mdBook generate."""
    seen = collections.Counter()
    for heading in re.findall(r"^#+ (.*)", prose(page), re.M):
        slug = re.sub(r"\]\(.*?\)|[^\w -]", "", heading.lower()).replace(" ", "-")
        yield f"{slug}-{seen[slug]}" if seen[slug] else slug
        seen[slug] += 1


def links(page):
    """Returns the relative targets of inline links and link definitions."""
    text = re.sub(r"`[^`]*`", "", prose(page))
    found = re.findall(r"\]\(([^)\s]+)", text) + re.findall(r"^\[[^^\]]+\]: (\S+)", text, re.M)
    return [link for link in found if not re.match(r"\w+:", link)]


def problems(page, listed):
    in_site = DOCS in page.parents
    if in_site and page not in listed:
        yield "not listed in docs/SUMMARY.md"
    for link in links(page):
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        if not target.exists():
            yield f"broken link: {link}"
        elif in_site and (DOCS not in target.parents or target.is_dir()):
            yield f"link target is not part of the site: {link}"
        elif anchor and target.suffix == ".md" and anchor not in anchors(target):
            yield f"broken anchor: {link}"


def main():
    listed = {DOCS / link for link in ["SUMMARY.md", *links(DOCS / "SUMMARY.md")]}
    errors = [
        f"{page.relative_to(ROOT)}: {problem}"
        for page in markdown_files() for problem in problems(page, listed)
    ]
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main()
