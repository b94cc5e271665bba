#!/usr/bin/env bash
# Fuzzes the parsers of untrusted input and every API call. SECONDS_EACH: duration per target. SEED:
# random seed. INPUT and TARGET: replay one file against one target, as printed on failure.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
export SHOAL_FUZZ_SECONDS="${SECONDS_EACH:-60}" SHOAL_FUZZ_SEED="${SEED:-$RANDOM$RANDOM}"
if [ -n "${INPUT:-}" ]; then
    SHOAL_FUZZ_INPUT="$(realpath "$INPUT")"
    export SHOAL_FUZZ_INPUT
    [ -n "${TARGET:-}" ] || fail "INPUT requires a TARGET, such as fuzz_layers"
fi
say "$SHOAL_FUZZ_SECONDS s for each target, with the seed $SHOAL_FUZZ_SEED"
cargo test --release -q -p shoal-image -p shoal-compose -p shoal-dockerfile -p shoal-manager -p shoal-runtime -p shoal-ctl \
    -p shoal-docker-api --lib --tests -- --test-threads=1 --nocapture "${TARGET:-fuzz_}"
[ -n "${TARGET:-}" ] || scripts/test.sh fuzz_agent_api
