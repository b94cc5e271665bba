#!/usr/bin/env bash
# Tries what reads foreign bytes with inputs made to break it, and every call of the API with messages that nobody has
# thought of. SECONDS_EACH: how long each target is tried; SEED: which
# inputs; INPUT and TARGET: one file for one target, as a failure tells.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
export SHOAL_FUZZ_SECONDS="${SECONDS_EACH:-60}" SHOAL_FUZZ_SEED="${SEED:-$RANDOM$RANDOM}"
if [ -n "${INPUT:-}" ]; then
    SHOAL_FUZZ_INPUT="$(realpath "$INPUT")"
    export SHOAL_FUZZ_INPUT
    [ -n "${TARGET:-}" ] || fail "say which TARGET the INPUT is for, such as fuzz_layers"
fi
say "$SHOAL_FUZZ_SECONDS s for each target, with the seed $SHOAL_FUZZ_SEED"
cargo test --release -q -p shoal-image -p shoal-compose -p shoal-dockerfile -p shoal-manager -p shoal-runtime -p shoal-ctl \
    --lib --tests -- --test-threads=1 --nocapture "${TARGET:-fuzz_}"
[ -n "${TARGET:-}" ] || scripts/test.sh fuzz_what_agents_are_asked
