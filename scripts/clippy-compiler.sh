#!/bin/sh
# As RUSTC_WORKSPACE_WRAPPER: the project's crates are compiled by clippy, which is the compiler with further lints, and
# none of them may warn. One build then serves `make lint` and `make test`.
exec clippy-driver "$@" -D warnings
