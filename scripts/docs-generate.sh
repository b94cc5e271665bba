#!/usr/bin/env bash
# Regenerates the API and CLI references, the Compose support matrix and the index of the guides.
# With --check, changes nothing and fails if they are out of date.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
need python3 python3
scripts/docs-guides.py "$@"
npm_install agent/dashboard/web
scripts/docs-api.py "$@"
bless=1
[ "${1:-}" != --check ] || bless=0
# --workspace selects the same features as `make test`, so the two share one build.
cargo build --workspace --bin agent --bin ctl --test compose
scripts/docs-cli.py "$@"
SHOAL_BLESS=$bless cargo test -q --workspace --test compose schema::
