#!/usr/bin/env bash
# Unpacks the Docker that the benchmarks compare with into DIR, by default target/bench-docker, and
# links its programs into DIR/bin. Nothing is installed. Delete DIR to fetch a newer version.
#
# Debian's stable releases are years behind, so the engine, the CLI, buildx and containerd come from
# testing. runc and docker-init come from the host's release, because testing's need a newer glibc.
cd "$(dirname "$0")/.."
. scripts/common.sh

home=$(realpath -m "${1:-target/bench-docker}")
min_version=28

if [ -e "$home/complete" ]; then exit 0; fi
rm -rf "$home"
unpack "$home/stable" runc tini docker-registry
unpack_testing "$home/testing" docker.io docker-cli docker-buildx containerd

mkdir -p "$home"/{bin,config/cli-plugins}
ln -sr "$home"/testing/usr/{bin/{docker,containerd,containerd-shim-runc-v2},sbin/{dockerd,docker-proxy}} \
    "$home"/stable/usr/{sbin/runc,bin/docker-registry} "$home/bin"
ln -sr "$home/stable/usr/bin/tini-static" "$home/bin/docker-init"
ln -sr "$home/testing/usr/libexec/docker/cli-plugins/docker-buildx" "$home/config/cli-plugins"

version=$("$home/bin/dockerd" --version | grep -oE '[0-9]+' | sed -n 1p) ||
    fail "dockerd from Debian testing does not run here"
[ "$version" -ge $min_version ] || fail "Debian testing has Docker $version, but $min_version or later is required"
touch "$home/complete"
