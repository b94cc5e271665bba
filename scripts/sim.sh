#!/usr/bin/env bash
# Runs the simulations of the control plane and of traffic verdicts, and the exhaustive check of the
# mirrors. SEEDS: number of the control plane's seeds (1000). FIRST_SEED: first seed. AT_MOST: seconds
# after which no further seed is started.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
say "simulating ${SEEDS:-1000} seeds, starting at ${FIRST_SEED:-1}"
# Optimizing only these crates makes the simulation ten times faster.
optimised=()
for crate in proto core manager mirror tests; do
    optimised+=(--config "profile.dev.package.shoal-$crate.opt-level=1")
done
SHOAL_SEEDS="${SEEDS:-1000}" SHOAL_FIRST_SEED="${FIRST_SEED:-1}" SHOAL_SECONDS="${AT_MOST:-3600}" \
    cargo test "${optimised[@]}" --workspace --test agents -- --nocapture simulation::
say "checking the mirrors exhaustively"
cargo test "${optimised[@]}" --workspace --test agents -- --nocapture --ignored mirror::exhaustive::
