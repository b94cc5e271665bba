#!/usr/bin/env bash
# RUSTC_WORKSPACE_WRAPPER that compiles workspace crates with clippy and denies warnings. One build
# then serves both `make lint` and `make test`.

# CI runs no benchmark or example, so they are only checked: no code is generated or linked.
for argument; do
    case $argument in
    [!/-]*/benches/*.rs | [!/-]*/examples/*.rs) set -- "${@/#--emit=dep-info,link/--emit=dep-info,metadata}" ;;
    esac
done
exec clippy-driver "$@" -D warnings
