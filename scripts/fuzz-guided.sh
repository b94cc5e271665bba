#!/usr/bin/env bash
# Runs the parser targets of fuzz.sh under AFL++, which keeps the inputs that reach new code.
# SECONDS_EACH: duration per target (60). TARGET: part of the targets' names. Each target continues
# from the inputs that earlier runs have left in target/afl.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
work=$PWD/target/afl
afl=$work/packages
[ -e "$afl/usr/bin/afl-fuzz" ] || unpack "$afl" afl++
say "building with coverage instrumentation"
flags=(-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-{level=3,trace-pc-guard} -Copt-level=1
    "-Clink-arg=$afl/usr/lib/afl/afl-compiler-rt.o")
# With --target, build scripts are not instrumented. The excluded crates have no parser targets.
binaries=$(CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") cargo test --no-run --tests \
    --workspace --exclude=shoal-{agent,core,manager,network,tests} --target "$(host_triple)" --target-dir "$work/build" \
    --message-format json-render-diagnostics | sed -n 's/.*"executable":"\([^"]*\/deps\/[^"]*\)".*/\1/p')

fuzzed=0 failed=0
for binary in $binaries; do
    for test in $("$binary" --list | sed -n 's/^\(\(.*::\)\?fuzz_[a-z_]*\): test$/\1/p' | grep -e "${TARGET:-}"); do
        name=${test##*::} dir=$work/${test##*::} replay=("$binary" --exact "$test" --nocapture --test-threads=1)
        say "$name"
        # The targets that unpack archives need root.
        as_root env SHOAL_FUZZ_EXPORT="$dir" "${replay[@]}" >/dev/null
        # A panic makes the test exit with 101.
        as_root env LD_LIBRARY_PATH="$(library_path "$afl")" SHOAL_FUZZ_ALONE=1 SHOAL_FUZZ_INPUT="$dir/input" \
            AFL_CRASH_EXITCODE=101 AFL_{AUTORESUME,NO_UI,NO_AFFINITY,SKIP_CPUFREQ,I_DONT_CARE_ABOUT_MISSING_CRASHES}=1 \
            "$afl/usr/bin/afl-fuzz" -i "$dir/seeds" -x "$dir/dictionary" -o "$dir/out" -f "$dir/input" \
            -t 30000 -V "${SECONDS_EACH:-60}" -- "${replay[@]}" >"$dir.log" 2>&1 ||
            { tail "$dir.log" >&2; fail "AFL++ failed; see $dir.log"; }
        as_root chown -hR "$(id -u)" "$dir"
        grep -E '^(execs_done|corpus_count|edges_found) ' "$dir/out/default/fuzzer_stats" | xargs
        fuzzed=$((fuzzed + 1))
        for input in "$dir"/out/default/{crashes,hangs}/id*; do
            [ -e "$input" ] || continue
            echo "error: reproduce with: sudo make fuzz TARGET=$name INPUT=$input" >&2
            failed=$((failed + 1))
        done
    done
done
[ $fuzzed != 0 ] || fail "no target matches \"${TARGET:-}\""
[ $failed = 0 ] || fail "$failed inputs crash or hang a parser (see above)"
