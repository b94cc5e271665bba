#!/usr/bin/env bash
# Removes the files of `make install`. Configuration and data are kept.
cd "$(dirname "$0")/.."
. scripts/common.sh

[ -e target/install/install.sh ] || fail "the list of installed files (target/install) is missing; run \"make install\" first"
as_root env DESTDIR="${DESTDIR:-}" target/install/install.sh remove
