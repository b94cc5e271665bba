#!/bin/sh
# RUSTC_WORKSPACE_WRAPPER that compiles workspace crates with clippy and denies warnings. One build
# then serves both `make lint` and `make test`.
exec clippy-driver "$@" -D warnings
