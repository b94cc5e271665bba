#!/bin/sh
# Cargo runner that starts a test as root, with the caller's environment.
exec sudo --preserve-env env "PATH=$PATH" "$@"
