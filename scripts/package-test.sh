#!/usr/bin/env bash
# Installs, upgrades and removes the package in a Debian made on the spot, which systemd runs: an upgrade has to restart
# the agent and no container, and containers have to end well with their host. PROFILE=release: with the programs that
# are shipped. VM=1: in a virtual machine, which has cgroup v2 alone.
cd "$(dirname "$0")/.."
. scripts/common.sh

need debootstrap debootstrap dpkg-deb dpkg busybox busybox-static ip iproute2 nsenter util-linux
export PROFILE=${PROFILE:-dev}
work=$PWD/target/package-test
base=$work/debian root=$work/root
mkdir -p "$work"

if ! [ -e "$base/made" ]; then
    debian "$base" --include=systemd,nftables
    as_root touch "$base/made"
fi
say "packing two versions"
old=$(VERSION=1.0.0 scripts/package.sh | sed -n 's/^==> \(.*\.deb\)/\1/p')
new=$(VERSION=1.0.1 scripts/package.sh | sed -n 's/^==> \(.*\.deb\)/\1/p')

as_root rm -rf "$root"
as_root cp -a --reflink=auto "$base" "$root"
as_root cp "$old" "$root/old.deb"
as_root cp "$new" "$root/new.deb"
as_root cp /bin/busybox "$root/busybox"
as_root cp scripts/package-test-inside.sh "$root/test.sh"
say "booting it"
boot=(scripts/boot.sh)
[ -z "${VM:-}" ] || boot=(scripts/vm.sh boot)
as_root "${boot[@]}" "$root" /test.sh || fail "the package's test has failed, see above"
as_root rm -rf "$root"
