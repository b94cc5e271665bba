#!/usr/bin/env bash
# Runs the scenarios that are too long for `make test`, or those whose names start with one of the
# arguments. They are the ignored tests in tests/tests/acceptance.
cd "$(dirname "$0")/.."
. scripts/common.sh

[ $# -gt 0 ] || set -- ""
scripts/test.sh --ignored "${@/#/acceptance::}"
