#!/usr/bin/env bash
# Formats, lints, type-checks and unit-tests the dashboard, and rebuilds its committed bundle.
# With --check, changes nothing and fails if the formatting or the bundle is out of date.
cd "$(dirname "$0")/.."
. scripts/common.sh

npm_install agent/dashboard/web
cd agent/dashboard/web
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

if [ "${1:-}" = --check ]; then
    biome ci --error-on-warnings
    node build.ts "$scratch/dist"
    diff -rq ../dist "$scratch/dist" || fail 'the dashboard bundle is out of date; run "make dashboard"'
else
    biome check --error-on-warnings --write
    node build.ts "$scratch/dist"
    # Leave an unchanged bundle alone, so that cargo does not rebuild the programs.
    diff -rq ../dist "$scratch/dist" >/dev/null || { rm -rf ../dist && mv "$scratch/dist" ../dist; }
fi
tsc
esbuild 'src/**/*.test.ts' --bundle --platform=node --log-level=warning --outdir="$scratch/tests"
node --test --test-reporter=dot "$scratch/tests/**/*.js"
