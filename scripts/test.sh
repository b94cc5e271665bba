#!/usr/bin/env bash
# Installs what the tests need, then runs them all, or those with one of the given words in their names. Those that
# make namespaces need root. WITH_PACKAGE=1: the package's test too, while the virtual machine runs.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
need nft nftables iptables iptables ip iproute2 busybox busybox-static curl curl \
    docker-registry docker-registry openssl openssl zstd zstd strace strace nsenter util-linux faketime faketime \
    mkfs.ext4 e2fsprogs mkfs.xfs xfsprogs mkfs.btrfs btrfs-progs
# What fingers know is compared with the real one. Where there is a systemd, its package would start it, and change the
# host's firewall.
[ -d /run/systemd/system ] || (need dockerd docker.io podman podman skopeo skopeo) || say "there is no Docker: nothing is compared with it"
# Now, since one apt can't work beside another.
[ -z "${WITH_PACKAGE:-}" ] || need debootstrap debootstrap
# Without it, cargo runs the tests: one real agent at a time, which takes twice as long.
cargo_tool nextest 0.9.148 || say "there is no cargo-nextest: the tests run one after the other"

mkdir -p target/test-images
# It mostly downloads.
examples/images/pack.sh target/test-images >target/test-images/log 2>&1 &
images=$!
say "building the programs and their tests"
# In one go: the agent alone would leave a core idle for a minute.
cargo build --workspace --lib --bins --tests
say "packing the example"
examples/hello/image.sh >target/test-images/hello.tar
tests/attacker/build.sh target/test-images
wait $images || { cat target/test-images/log >&2; fail "the images of the examples can't be packed, see above"; }

# run WORD…: the tests with one of these words in their names.
run() {
    local before=()
    if [ "$(id -u)" != 0 ]; then
        command -v sudo >/dev/null || fail "some tests need root, and there is no sudo; run it as root"
        before=(env "CARGO_TARGET_$(host_triple | tr 'a-z-' 'A-Z_')_RUNNER=sudo --preserve-env")
    fi
    if cargo nextest --version >/dev/null 2>&1; then
        local failed=
        "${before[@]}" cargo nextest run --workspace -- "$@" || failed=$?
        times+=$(sed -n 's/.*<testcase name="\([^"]*\)".* time="\([^"]*\)".*/\2 \1/p' target/nextest/default/times.xml)$'\n'
        [ -z "$failed" ] || exit "$failed"
    else
        "${before[@]}" cargo test --workspace --lib --bins --tests -- "$@"
    fi
}
times= machine=
finish() {
    # Nothing is left running when something else has failed.
    [ -z "$machine" ] || wait "$machine" || true
    [ -z "$times" ] || { say "the slowest, in seconds"; sort -rn <<<"$times" | sed -n 1,10p; }
}
trap finish EXIT
say "running the tests"
run "$@"
[ $# = 0 ] || exit 0

# The emulated machine leaves a core to the rest.
if ! [ -e /sys/fs/cgroup/cgroup.controllers ] && [ "$(uname -m)" = x86_64 ]; then
    say "this host has cgroup v1: trying v2 in a virtual machine meanwhile"
    scripts/vm.sh >target/vm.log 2>&1 &
    machine=$!
fi
say "once more on hosts that have iptables alone"
SHOAL_TEST_FIREWALL=iptables run host_firewalls:: dual_stack:: routing_mesh:: local_network::
[ -z "${WITH_PACKAGE:-}" ] || scripts/package-test.sh
if [ -n "$machine" ]; then
    say "waiting for the virtual machine"
    wait "$machine" || { cat target/vm.log >&2; fail "it has failed in the virtual machine, see above"; }
    grep -a -E '^(test result|VM):' target/vm.log
fi
