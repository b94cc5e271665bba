#!/usr/bin/env bash
# Installs, upgrades and removes the package in a bootstrapped Debian system under systemd. An
# upgrade must restart the agent but no container, and containers must stop gracefully on host
# shutdown. Then "ctl node add" installs Shoal again over SSH.
# PROFILE=release: test release binaries. VM=1: run in a virtual machine with cgroup v2.
cd "$(dirname "$0")/.."
. scripts/common.sh

need debootstrap debootstrap dpkg-deb dpkg busybox busybox-static ip iproute2 nsenter util-linux
export PROFILE=${PROFILE:-dev}
work=$PWD/target/package-test
base=$work/debian root=$work/root

need_package_test_root
say "packing two versions"
old=$(VERSION=1.0.0 scripts/package.sh deb)
# The new version differs only in its control file, so the programs are staged and compressed once.
new=$work/new.deb control=$(ar t "$old" | grep ^control)
rm -rf "$work/control"
dpkg-deb --control "$old" "$work/control"
sed -i 's/^Version: .*/Version: 1.0.1/' "$work/control/control"
tar -C "$work/control" --owner=0 --group=0 -caf "$work/$control" .
cp "$old" "$new"
ar r "$new" "$work/$control"

as_root rm -rf "$root"
as_root cp -a --reflink=auto "$base" "$root"
as_root cp "$old" "$root/old.deb"
as_root cp "$new" "$root/new.deb"
as_root cp /bin/busybox "$root/busybox"
as_root cp scripts/package-test-inside.sh "$root/test.sh"
say "booting the test system"
boot=(scripts/boot.sh)
[ -z "${VM:-}" ] || boot=(scripts/vm.sh boot)
as_root "${boot[@]}" "$root" /test.sh || fail "the package test failed (see above)"
as_root rm -rf "$root"
