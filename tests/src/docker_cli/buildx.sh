#!/bin/sh
# Runs the buildx next to the symlink to this script. The packaged binary has no version, and Compose
# refuses a buildx that reports less than 0.17.
if [ "$1" = docker-cli-plugin-metadata ]; then
    "${0%/*}/buildx" "$@" | sed 's/v0.0.0+unknown/v0.34.0/'
else
    exec "${0%/*}/buildx" "$@"
fi
