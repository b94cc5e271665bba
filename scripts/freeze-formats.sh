#!/usr/bin/env bash
# Freezes the formats for a release: writes the baseline for `buf breaking`, and the fixture of the
# current protocol version. Commit both files. See docs/internals/changing-formats.md.
cd "$(dirname "$0")/.."
. scripts/common.sh

npm_install agent/dashboard/web
say "writing proto/baseline.binpb"
buf build proto --exclude-source-info -o proto/baseline.binpb
scripts/write-fixture.sh
scripts/test.sh upgrade::stored_data::
