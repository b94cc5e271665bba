#!/usr/bin/env bash
# Runs the soak test (tests/tests/resilience/soak.rs) against the release binaries.
# SEED: selects the schedule (random by default). MINUTES: duration (30). STEPS: replaces the schedule.
# PAUSE=1: keeps the cluster running after a failure.
# SHOAL_PROFILE: a directory under target with the binaries, which are then not built.
# REVERT=NAME: applies tests/reverted/NAME.patch, and expects the failure that the patch names.
cd "$(dirname "$0")/.."
. scripts/common.sh
. scripts/patched-tree.sh

patch=${REVERT:+tests/reverted/$REVERT.patch}
[ -z "$patch" ] || [ -e "$patch" ] ||
    fail "invalid REVERT; valid values: $(basename -s .patch tests/reverted/*.patch | xargs)"

need_to_build
need nft nftables iptables iptables ip iproute2 busybox busybox-static curl curl kill procps \
    mkfs.ext4 e2fsprogs restic restic python3 python3 git git openssl openssl \
    /usr/share/doc/wireguard-go wireguard-go
examples/images/pack.sh target/test-images postgres python
say "building"
if [ -n "$patch" ]; then
    patch_tree "$patch"
    build_tree
    export SHOAL_PROFILE=${tree#target/}/target/debug
    # With a seed, the random schedule must find the fault.
    [ -n "${SEED:-}" ] || STEPS=${STEPS:-$(sed -n 's/^Steps: //p' "$patch")}
elif [ -z "${SHOAL_PROFILE:-}" ]; then
    cargo build --release -q -p shoal-agent -p shoal-ctl
    export SHOAL_PROFILE=release
fi
examples/hello/image.sh >target/test-images/hello.tar

export SHOAL_REQUIRE_PRIVILEGED=1
export SHOAL_SOAK_SEED=${SEED:-$RANDOM} SHOAL_SOAK_MINUTES=${MINUTES:-30}
export SHOAL_SOAK_STEPS=${STEPS:-} SHOAL_SOAK_PAUSE=${PAUSE:-0}
# A step can include crash recovery of the database after a restart backoff.
export SHOAL_TEST_TIMEOUT_FACTOR=${SHOAL_TEST_TIMEOUT_FACTOR:-3}
run_tests_as_root
soak() { cargo test -q --workspace --test agents -- --ignored --nocapture soak::; }
if [ -z "$patch" ]; then
    soak || fail "the soak test failed; repeat its schedule with: make soak SEED=$SHOAL_SOAK_SEED"
    exit
fi
expected=$(sed -n 's/^Fails with: //p' "$patch")
if soak 2>&1 | tee "$tree/soak.log"; then fail "the soak test passed although $REVERT is reverted"; fi
[[ $(grep -A1 'panicked at' "$tree/soak.log") == *"$expected"* ]] ||
    fail "the soak test failed, but not with \"$expected\""
say "the soak test detects that $REVERT is reverted"
