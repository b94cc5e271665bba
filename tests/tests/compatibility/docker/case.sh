# Functions for the test cases. Each case starts in an empty directory without containers, volumes
# or networks, and is cleaned up afterwards.
umask 022
names() { $X ps --format '{{.Names}}' "$@"; }
state() { $X inspect -f '{{.Name}} {{.State.Status}} {{.State.ExitCode}}' "$@"; }
health() { $X inspect -f '{{.State.Health.Status}}' "$@"; }
till() { # 'CONDITION': waits up to 10 s for the condition
    for _ in $(seq $((100 * ${SHOAL_TEST_TIMEOUT_FACTOR:-1}))); do eval "$1" >/dev/null 2>&1 && return 0; sleep 0.1; done
    echo "[never: $1]"
}
tidy() { # VOLUMES NETWORKS: removes the containers, and the other objects if "true"
    local l
    l=$($X ps -aq) && [ -n "$l" ] && $X rm -fv $l
    $1 && l=$($X volume ls -q) && [ -n "$l" ] && $X volume rm $l
    $2 && for l in $($X network ls --format '{{.Name}}' | grep -vxE 'bridge|host|none'); do $X network rm "$l"; done
}
