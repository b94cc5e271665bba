#!/usr/bin/env bash
# test.sh [--runs=RUN,...] [FILTER...]: runs the tests, or those whose names contain a filter, and
# ends with the numbers of passed, failed and skipped tests. The runs are:
#   check     the tests that need neither root nor additional programs; installs no package
#   tests     all tests, as root (the default); PARTITION=1/3 selects a third of them
#   iptables  the network tests, with the iptables backend
#   vm        the cgroup v2 tests in a virtual machine, if the host has cgroup v1
#   package   the package test
cd "$(dirname "$0")/.."
. scripts/common.sh
. scripts/results.sh

runs=tests
if [[ ${1:-} = --runs=* ]]; then runs=${1#--runs=} && shift; fi
runs=$(applicable_runs ${runs//,/ })
wants() { grep -qx "$1" <<<"$runs"; }
! wants check || [ "$runs" = check ] || fail "the run \"check\" cannot be combined with others"
# The long scenarios inject too many kinds of faults to list the errors that they cause.
[[ " $* " = *" --ignored "* || -n ${SHOAL_KILLS:-} ]] || export SHOAL_FAIL_ON_LOGGED_ERRORS=1

build= machine=
finish() {
    local status=$?
    [ -z "$build" ] || kill "$build" 2>/dev/null || true
    # Do not leave the virtual machine running after a failure.
    [ -z "$machine" ] || wait "$machine" || true
    # "make check" and "cargo clean" must be able to write the files that tests create as root.
    wants check || as_root chown -fhR "$(id -u)" target/fuzz target/debug/stripped || true
    report "$status" || exit 1
}
start_results
trap finish EXIT

need_rust
if wants check; then
    command -v cc >/dev/null || fail "cc not found: install gcc and libc6-dev"
    export SHOAL_UNPRIVILEGED=1
    unset SHOAL_REQUIRE_PRIVILEGED
    PATH=$PATH:$PWD/target/tools
    ! command -v pip3 >/dev/null || cargo_tool nextest "$nextest_version" || true
    cargo build --workspace --tests
else
    need_to_build
    say "building the programs and their tests"
    # Build everything at once, and download meanwhile, so that no core is idle.
    targets=(--bin agent --bin ctl)
    [ "$runs" = package ] || targets+=(--tests)
    cargo build --workspace "${targets[@]}" &
    build=$!
    scripts/inputs.sh $runs
    wait $build
    build=
    mkdir -p target/test-images
    examples/hello/image.sh >target/test-images/hello.tar
    if wants tests || wants iptables; then tests/attacker/build.sh target/test-images; fi
    PATH=$PWD/target/programs/bin:$PATH:$PWD/target/tools:/usr/sbin:/sbin
    run_tests_as_root
fi

# run_tests RUN FILTER...: runs the tests whose names contain one of the filters, and counts them.
run_tests() {
    local run=$1 status=0 junit=target/nextest/default/times.xml
    local -x SHOAL_SKIP_LOG=$results/$run.skips
    shift
    : >"$SHOAL_SKIP_LOG"
    if cargo nextest --version >/dev/null 2>&1; then
        rm -f $junit
        cargo nextest run --workspace --tests ${PARTITION:+--partition "hash:$PARTITION"} -- "$@" || status=$?
        count_junit "$run" $junit $status
    else
        say "without cargo-nextest, fewer tests run in parallel"
        cargo test --workspace --tests --no-fail-fast -- "$@" | tee "$results/$run.log" || status=$?
        count_log "$run" "$results/$run.log" $status
    fi
}

for run in check tests; do
    if wants $run; then say "running the tests" && run_tests $run "$@"; fi
done
if wants vm; then
    # The virtual machine uses one core, so it runs alongside the remaining tests.
    say "testing cgroup v2 in a virtual machine in the background"
    scripts/vm.sh >"$results/vm.log" 2>&1 &
    machine=$!
fi
if wants iptables; then
    say "running the network tests with the iptables backend"
    [ $# -gt 0 ] ||
        set -- host_firewalls:: dual_stack:: routing_mesh:: local_network:: port_ranges:: ingress::isolation:: cloud_metadata::
    SHOAL_TEST_FIREWALL=iptables run_tests iptables "$@"
fi
if wants package; then
    if scripts/package-test.sh; then count package 1 0 0; else count package 0 1 1; fi
fi
if wants vm; then
    say "waiting for the virtual machine"
    status=0
    wait $machine || { status=$? && cat "$results/vm.log" >&2; }
    machine=
    grep -a '^VM:' "$results/vm.log" || true
    tr -d '\r' <"$results/vm.log" | grep -ao 'SKIPPED .*' >"$results/vm.skips" || true
    count_log vm "$results/vm.log" $status
fi
