#!/usr/bin/env bash
# Stops the demo and removes its containers and data.
cd "$(dirname "$0")/.."
. scripts/common.sh

dir=$demo
agent=$PWD/target/debug/agent
if ! [ -e "$dir" ]; then
    say "no demo to remove"
    exit 0
fi
[ -x "$agent" ] || cargo build -p shoal-agent
stop_demo_dashboard
pid=$(as_root cat "$dir/pid" 2>/dev/null || true)
if [ -n "$pid" ] && as_root grep -qz "^$dir/data" "/proc/$pid/cmdline" 2>/dev/null; then
    say "stopping the agent"
    as_root kill "$pid"
    while as_root kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
fi
say "stopping the containers"
as_root "$agent" --data-dir "$dir/data" --run-dir "$dir/run" --end-containers
as_root "$agent" --data-dir "$dir/data" --forget-data-dir
as_root rm -rf "$dir"
say "demo removed"
