#!/usr/bin/env bash
# Fuzzes the parsers of untrusted input, peers' responses and every API call. SECONDS_EACH: duration
# per target. SEED: random seed. INPUT and TARGET: replay one file against one target, as printed on
# failure.
# PROFILE=release tries more inputs per second, but has no overflow checks and needs a long build.
# GUIDED=1 runs fuzz-guided.sh instead.
cd "$(dirname "$0")/.."
. scripts/common.sh

[ -z "${GUIDED:-}" ] || exec scripts/fuzz-guided.sh
need_to_build
export SHOAL_FUZZ_SECONDS="${SECONDS_EACH:-60}" SHOAL_FUZZ_SEED="${SEED:-$RANDOM$RANDOM}"
if [ -n "${INPUT:-}" ]; then
    SHOAL_FUZZ_INPUT="$(realpath "$INPUT")"
    export SHOAL_FUZZ_INPUT
    [ -n "${TARGET:-}" ] || fail "INPUT requires a TARGET, such as fuzz_layers"
fi
say "$SHOAL_FUZZ_SECONDS s for each target, with the seed $SHOAL_FUZZ_SEED"
cargo test --profile "${PROFILE:-dev}" -q --no-fail-fast --workspace --tests -- \
    --test-threads=1 --nocapture --skip fuzz_agent_api "${TARGET:-fuzz_}"
[ -n "${TARGET:-}" ] || scripts/test.sh fuzz_agent_api
