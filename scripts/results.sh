# Counts the results of test runs. Source this file after common.sh.
#
# A test that skips itself passes, as far as its harness knows, and appends a line to RUN.skips in
# the results directory (see tests/prereq).
results=$PWD/target/test-results
# Names are printed for at most this many tests that share a reason.
max_named_skips=20

start_results() {
    rm -rf "$results"
    mkdir -p "$results"
    touch "$results"/{counts,times}
}

# count RUN PASSED FAILED STATUS: records a run. One that failed outside any test counts as a failure.
count() { echo "$1 $2 $(($3 == 0 && $4 != 0 ? 1 : $3))" >>"$results/counts"; }

# count_junit RUN FILE STATUS: records a run of cargo-nextest.
count_junit() {
    local all=0 failures=0 errors=0
    if [ -e "$2" ]; then
        local totals
        totals=$(grep -m1 '^<testsuites ' "$2")
        total() { [[ $totals =~ \ $1=\"([0-9]+) ]] && echo "${BASH_REMATCH[1]}" || echo 0; }
        all=$(($(total tests) - $(total skipped))) failures=$(total failures) errors=$(total errors)
        sed -n 's/.*<testcase name="\([^"]*\)".* time="\([^"]*\)".*/\2 \1/p' "$2" >>"$results/times"
    fi
    count "$1" $((all - failures - errors)) $((failures + errors)) "$3"
}

# count_log RUN FILE STATUS: records a run from the output of test binaries.
count_log() {
    count "$1" $(awk '/^test result:/ { passed += $4; failed += $6 } END { print passed + 0, failed + 0 }' "$2") "$3"
}

# Prints "RUN BINARY TEST REASON" once for each skipped test.
skips() {
    local file
    for file in "$results"/*.skips; do
        [ ! -e "$file" ] || awk -v run="$(basename "$file" .skips)" '!seen[$2, $3]++ { $1 = run; print }' "$file"
    done
}

# report STATUS: prints the slowest and the skipped tests, and then the totals. STATUS is that of
# the calling script. With SHOAL_REQUIRE_PRIVILEGED, a skip that is not listed counts as a failure.
report() {
    local passed failed skipped unlisted=
    if [ -s "$results/times" ]; then say "slowest tests, in seconds" && sort -rn "$results/times" | sed -n 1,10p; fi
    skips | sort >"$results/skipped"
    skipped=$(wc -l <"$results/skipped")
    [ "$skipped" = 0 ] || say "skipped tests, which the output above counts as passed"
    awk -v max=$max_named_skips -v file="${results#"$PWD"/}/skipped" '
        { test = "    " $1 ": " $2 " " $3 "\n"; sub(/^[^ ]* [^ ]* [^ ]* /, ""); tests[$0] = tests[$0] test; number[$0]++ }
        END { for (reason in tests) printf "%s (%d):\n%s", reason, number[reason], (number[reason] > max ? "    see " file "\n" : tests[reason]) }
    ' "$results/skipped"
    read -r passed failed < <(awk '{ passed += $2; failed += $3 } END { print passed + 0, failed + 0 }' "$results/counts")
    passed=$((passed > skipped ? passed - skipped : 0))
    [ -z "${SHOAL_REQUIRE_PRIVILEGED:-}" ] ||
        unlisted=$(cut -d' ' -f1-3 "$results/skipped" | grep -vxFf .ci/allowed-skips || true)
    if [ -n "$unlisted" ]; then
        printf 'error: these skips are not listed in .ci/allowed-skips:\n%s\n' "$unlisted" >&2
        failed=$((failed + $(wc -l <<<"$unlisted"))) skipped=$((skipped - $(wc -l <<<"$unlisted")))
    fi
    if [ "$1" != 0 ]; then
        echo "error: the run stopped early (see above), which counts as a failure" >&2
        failed=$((failed + 1))
    fi
    say "$passed passed, $failed failed, $skipped skipped"
    [ $failed = 0 ]
}
