#!/usr/bin/env bash
# Checks formatting, layering, clippy lints, scripts, dependency licenses and sources, and the
# documentation.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
say "checking the patches in tests/weakened and tests/reverted"
scripts/escapes.sh --check
say "module layers"
need python3 python3
scripts/layers.py
say "matches on the text of messages"
scripts/message-matches.py
say "ruff, mypy and shellcheck"
scripts/lint-scripts.sh
say "documentation links"
scripts/docs-links.py
say "benchmark figures"
scripts/bench-page.py --check
say "buf lint"
npm_install agent/dashboard/web
buf lint proto
say "buf breaking"
buf breaking proto --against proto/baseline.binpb ||
    fail "these changes break the last release; see docs/internals/changing-formats.md"
say "dashboard"
scripts/dashboard.sh --check
say "cargo fmt"
cargo fmt --all --check
say "checking that the demo and the tests share one build"
features() { cargo tree -q --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u; }
programs=$(features -p shoal-agent -p shoal-ctl --edges normal,build)
all=$(features --workspace --edges normal,build,dev)
twice=$(comm -23 - <(echo "$all") <<<"$programs")
[ -z "$twice" ] || fail "the tests enable extra features of these crates; enable them in agent/Cargo.toml too: $twice"
say "cargo deny"
cargo_tool deny "$deny_version" || {
    say "building cargo-deny (some minutes, once)"
    cargo install -q --locked --root target/tools cargo-deny && mv target/tools/bin/cargo-deny target/tools/
}
cargo deny --log-level error check bans licenses sources
say "cargo clippy"
if [ "${RUSTC_WORKSPACE_WRAPPER:-}" -ef scripts/clippy-compiler.sh ]; then
    cargo build --workspace --all-targets
else
    cargo clippy --workspace --all-targets -- -D warnings
fi
say "generated documentation"
scripts/docs-generate.sh --check
