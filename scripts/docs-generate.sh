#!/usr/bin/env bash
# Regenerates the API and CLI references and the Compose support matrix. With --check, changes
# nothing and fails if they are out of date.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
need python3 python3
npm_install agent/dashboard/web
scripts/docs-api.py "$@"
bless=1
[ "${1:-}" != --check ] || bless=0
# --workspace selects the same features as `make test`, so the two share one build.
cargo build --workspace --bin agent --bin ctl --test compose
scripts/docs-cli.py "$@"
SHOAL_BLESS=$bless cargo test -q --workspace --test compose schema::
