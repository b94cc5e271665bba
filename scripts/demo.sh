#!/usr/bin/env bash
# Builds Shoal, starts a single-node cluster, deploys the example and sends it requests. Running it
# again resumes an interrupted demo. PORT: published port (8080). SHOAL_DEMO_DIR: state directory
# (/var/lib/shoal-demo). With --prepare, it only installs packages and builds.
cd "$(dirname "$0")/.."
. scripts/common.sh

dir=$demo
port=${PORT:-8080}
agent=$PWD/target/debug/agent
ctl=$PWD/target/debug/ctl
export SHOAL_HOST="unix://$dir/run/shoal.sock"
trap 'echo; say "interrupted; run \"make demo\" to resume or \"make demo-down\" to clean up"; exit 130' INT

demo_ctl() { as_root "$ctl" --host "$SHOAL_HOST" "$@"; }
is_running() { [ -x "$ctl" ] && demo_ctl info >/dev/null 2>&1; }
# Prints the free disk space in megabytes.
free_mb() { df -Pm "$1" | awk 'NR == 2 { print $4 }'; }

# Check the prerequisites before the long build.
as_root true || fail "this needs root, for namespaces and firewall rules: sudo make demo"
need_to_build
need nft nftables curl curl tar tar
mkdir -p target
is_built=$([ -x "$agent" ] && echo yes || true)
[ "$is_built" ] || [ "$(free_mb target)" -ge 3000 ] ||
    fail "the build needs 3 GB, but $PWD has only $(free_mb target) MB free; free some disk space"
if ! is_running && (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then
    fail "port $port is already in use; try PORT=$((port + 1)) make demo"
fi

# A cold build takes 7 to 20 minutes of CPU time, depending on the processor.
[ "$is_built" ] || say "building: up to $((20 / $(nproc) + 1)) minutes on $(nproc) cores (first run only)"
cargo build -p shoal-agent -p shoal-ctl
[ "${1:-}" != --prepare ] || exec examples/hello/image.sh >/dev/null

if is_running; then
    say "the demo's agent is already running"
else
    say "starting a single-node cluster in $dir"
    as_root mkdir -p -m 755 "$dir"
    # The log is written as root, so no other user may be able to plant a symlink here.
    as_root find "$dir" -maxdepth 0 -user 0 ! -perm /022 | grep -q . ||
        fail "$dir is writable by users other than root; remove it or set SHOAL_DEMO_DIR"
    as_root sh -c "setsid '$agent' --data-dir '$dir/data' --run-dir '$dir/run' >'$dir/agent.log' 2>&1 </dev/null & echo \$! >'$dir/pid'"
    for _ in $(seq 100); do
        is_running && break
        as_root kill -0 "$(as_root cat "$dir/pid")" 2>/dev/null ||
            { as_root tail -3 "$dir/agent.log" >&2; fail "the agent exited; see $dir/agent.log"; }
        sleep 0.1
    done
fi

say "packing the example into the image shoal-hello:latest"
examples/hello/image.sh | demo_ctl image import - shoal-hello:latest --cmd '["/hello", "web"]' --expose 8080 >/dev/null

say "deploying examples/hello/compose.yml"
as_root env PORT="$port" "$ctl" --host "$SHOAL_HOST" stack deploy -f examples/hello/compose.yml

say "sending three requests"
for _ in 1 2 3; do curl -fsS -m 5 "http://127.0.0.1:$port/whoami"; done
demo_ctl stack ps hello

stop_demo_dashboard
# The link grants admin access, so only root may read the file.
as_root sh -c "umask 077; : >'$dir/link'
    setsid '$ctl' --host '$SHOAL_HOST' dashboard >'$dir/link' 2>'$dir/dashboard.log' </dev/null & echo \$! >'$dir/dashboard.pid'"
for _ in $(seq 100); do
    link=$(as_root cat "$dir/link")
    [ -z "$link" ] || break
    sleep 0.1
done
[ -n "$link" ] || fail "the dashboard did not start; see $dir/dashboard.log"
cat <<END
==> it works: open http://127.0.0.1:$port/ in a browser, or try:

    export SHOAL_HOST=$SHOAL_HOST
    $ctl service scale hello_web=5
    $ctl stack logs hello

    Run "make demo-down" to remove the demo.

==> open the dashboard (the link works once; "make demo" prints another):

    $link
END
