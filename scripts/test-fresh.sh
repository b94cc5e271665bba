#!/usr/bin/env bash
# Checks that "make demo" and "make test" install everything they need. Runs both on the committed
# code in a new Debian root that has only this host's Rust toolchain and make. The root gets the
# host's resolver, CA certificates and package mirrors. An argument replaces the shell commands.
cd "$(dirname "$0")/.."
. scripts/common.sh

need debootstrap debootstrap git git
root=$PWD/target/fresh
# The demo runs in its own network namespace, so that it leaves the host's firewall alone. That
# namespace cannot download anything, so the demo's preparation runs first.
commands=${1:-"time scripts/demo.sh --prepare
    unshare --net bash -c '/opt/busybox ip link set lo up; trap \"make demo-down\" EXIT; make demo'
    time make test"}

need busybox busybox-static
mkdir -p target
debian "$root" --include=make,ca-certificates
as_root mkdir -p "$root/src/shoal" "$root/opt/rust"
git archive HEAD | as_root tar -x -C "$root/src/shoal"
as_root cp "$(command -v busybox)" "$root/opt/"
for path in /etc/{resolv.conf,hosts,pip.conf,apt/apt.conf.d} /usr/local/share/ca-certificates; do
    [ ! -e "$path" ] || as_root cp -rL --parents "$path" "$root"
done
[ ! -e ~/.npmrc ] || as_root cp ~/.npmrc "$root/root/"
as_root chroot "$root" /usr/sbin/update-ca-certificates >/dev/null
# Packages must not start daemons, which would use the host's network.
printf '#!/bin/sh\nexit 101\n' | as_root install -m 755 /dev/stdin "$root/usr/sbin/policy-rc.d"

# Containers cannot start in a chroot, so this function makes ROOT the root of a mount namespace.
enter() {
    set -eu
    mount --bind "$1" "$1"
    cd "$1"
    mount --bind -o ro "$2" opt/rust
    for directory in proc sys dev; do mount --rbind "/$directory" "$directory"; done
    mount -t tmpfs -o mode=755 tmpfs run
    pivot_root . mnt
    umount -l mnt
    cd /src/shoal
    exec env -i HOME=/root PATH=/opt/rust/bin:/usr/sbin:/usr/bin SHOAL_REQUIRE_PRIVILEGED=1 \
        CARGO_INCREMENTAL=0 {NODE_EXTRA_CA_CERTS,PIP_CERT}=/etc/ssl/certs/ca-certificates.crt bash -ec "$3"
}
as_root unshare --mount bash -c "$(declare -f enter); enter \"\$@\"" enter \
    "$root" "$(rustc --print sysroot)" "$commands" ||
    fail "the commands failed in the new root, which remains in $root"
as_root rm -rf "$root"
