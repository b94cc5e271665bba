#!/usr/bin/env bash
# Runs the container escape tests (tests/tests/isolation) twice. On a copy with the defenses patched
# out, every attack must succeed, which validates the tests. On the real code, every attack must fail.
#   scripts/escapes.sh              all defenses, all attacks
#   scripts/escapes.sh NAME...      only tests/weakened/NAME.patch, with the attacks that it names
#   scripts/escapes.sh --check      only check that these patches and those in tests/reverted still apply
# SHOAL_SWAPS: number of path swaps in each race test (10000)
cd "$(dirname "$0")/.."
. scripts/common.sh
. scripts/results.sh
. scripts/patched-tree.sh

patches=(tests/weakened/*.patch)
attacks=all
if [ $# -gt 0 ] && [ "$1" != --check ]; then
    patches=("${@/#/tests/weakened/}")
    patches=("${patches[@]/%/.patch}")
    attacks=$(sed -n 's/^Lets through: //p' "${patches[@]}" | paste -sd,)
fi

patch_tree "${patches[@]}"
if [ "${1:-}" = --check ]; then
    patch_tree tests/reverted/*.patch
    say "all patches can be applied"
    exit
fi

need_to_build
need busybox busybox-static nft nftables ip iproute2 curl curl
need_programs
PATH=$PWD/target/programs/bin:$PATH:/usr/sbin:/sbin
say "building without ${#patches[@]} defenses"
build_tree
cd "$tree"
mkdir -p target/test-images
tests/attacker/build.sh target/test-images
examples/hello/image.sh >target/test-images/hello.tar
run_tests_as_root
export SHOAL_SWAPS=${SHOAL_SWAPS:-10000}

# attack RUN: runs the isolation tests, and reports the passed and the skipped ones separately.
attack() {
    local status=0
    start_results
    : >"$results/$1.skips"
    SHOAL_REQUIRE_PRIVILEGED=1 SHOAL_SKIP_LOG=$results/$1.skips \
        cargo test --workspace --test agents -- --nocapture --skip ::isolation:: isolation:: |
        tee "$results/log" || status=$?
    count_log "$1" "$results/log" $status
    SHOAL_REQUIRE_PRIVILEGED= max_named_skips=1000 report 0
}
say "running the attacks on the weakened build: all must succeed"
RUSTC_WORKSPACE_WRAPPER= SHOAL_WEAKENED=$attacks attack weakened
[ "$attacks" = all ] || exit 0

say "running the attacks on the real build: all must fail"
cd - >/dev/null
cargo build -q -p shoal-agent -p shoal-ctl
mkdir -p target/test-images
cp "$tree"/target/test-images/* target/test-images/
attack real
