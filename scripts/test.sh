#!/usr/bin/env bash
# Installs the test dependencies and runs all tests, or the tests whose names contain one of the
# arguments. Tests that create namespaces need root. WITH_PACKAGE=1: also run the package test.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
need nft nftables iptables iptables ip iproute2 busybox busybox-static curl curl \
    docker-registry docker-registry openssl openssl zstd zstd strace strace nsenter util-linux faketime faketime \
    mkfs.ext4 e2fsprogs mkfs.xfs xfsprogs mkfs.btrfs btrfs-progs restic restic pebble pebble python3 python3
# Most hosts have these already, but a minimal system does not.
need ps procps git git xz xz-utils bzip2 bzip2 rsync rsync /etc/services netbase /usr/share/zoneinfo/UTC tzdata
need tcpdump tcpdump wg wireguard-tools /usr/share/doc/wireguard-go wireguard-go
need_sshd
need_rsyslog
need_browser
need_docker_cli
# Compatibility tests compare Shoal with Docker. Do not install Docker under systemd, where the
# package would start the daemon and change the host's firewall.
[ -d /run/systemd/system ] || (need dockerd docker.io podman podman skopeo skopeo) || say "Docker is not available; skipping the comparison tests"
# Install this now, because apt cannot run concurrently.
[ -z "${WITH_PACKAGE:-}" ] || need debootstrap debootstrap
# Without nextest, cargo runs one agent test at a time, which takes twice as long.
cargo_tool nextest 0.9.148 || say "cargo-nextest is not available; running the tests sequentially"

mkdir -p target/test-images
pip_install python-grpc examples/python-client/requirements.txt grpcio-reflection==1.86.0
pip_install python-docker tests/tests/docker_api/python/requirements.txt
# Download the test images in the background.
examples/images/pack.sh target/test-images >target/test-images/log 2>&1 &
images=$!
say "building the programs and their tests"
# Build everything at once. Building only the agent would leave a core idle for a minute.
cargo build --workspace --lib --bins --tests
say "packing the example"
examples/hello/image.sh >target/test-images/hello.tar
tests/attacker/build.sh target/test-images
wait $images || { cat target/test-images/log >&2; fail "cannot build the example images (see above)"; }

# run FILTER...: runs the tests whose names contain one of the filters.
run() {
    local before=()
    if [ "$(id -u)" != 0 ]; then
        command -v sudo >/dev/null || fail "some tests need root, and sudo is not installed; run this as root"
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
    # Do not leave the virtual machine running after a failure.
    [ -z "$machine" ] || wait "$machine" || true
    [ -z "$times" ] || { say "slowest tests, in seconds"; sort -rn <<<"$times" | sed -n 1,10p; }
}
trap finish EXIT
say "running the tests"
run "$@"
[ $# = 0 ] || exit 0

# The virtual machine uses one core, so it runs alongside the remaining tests.
if ! [ -e /sys/fs/cgroup/cgroup.controllers ] && [ "$(uname -m)" = x86_64 ]; then
    say "this host has cgroup v1: testing cgroup v2 in a virtual machine in the background"
    scripts/vm.sh >target/vm.log 2>&1 &
    machine=$!
fi
say "running the network tests again with the iptables backend"
SHOAL_TEST_FIREWALL=iptables run host_firewalls:: dual_stack:: routing_mesh:: local_network:: port_ranges:: ingress::isolation:: cloud_metadata::
[ -z "${WITH_PACKAGE:-}" ] || scripts/package-test.sh
if [ -n "$machine" ]; then
    say "waiting for the virtual machine"
    wait "$machine" || { cat target/vm.log >&2; fail "the tests in the virtual machine failed (see above)"; }
    grep -a -E '^(test result|VM):' target/vm.log
fi
