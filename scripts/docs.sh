#!/usr/bin/env bash
# Builds the documentation site in target/book.
cd "$(dirname "$0")/.."
. scripts/common.sh

PATH=$PATH:$PWD/target/tools/bin
if ! command -v mdbook >/dev/null; then
    need_to_build
    say "building mdbook (takes a few minutes, first run only)"
    cargo install -q --locked --root target/tools --no-default-features --features search mdbook@0.5.2
fi
mdbook build
# mdBook renders README.md as index.html, but turns links to it into README.html.
find target/book -name '*.html' -exec sed -i -E 's#(href="([^":]*/)?)README\.html#\1index.html#g' {} +
say "open target/book/index.html"
