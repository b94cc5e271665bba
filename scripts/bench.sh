#!/usr/bin/env bash
# Runs all benchmarks and regenerates docs/reference/benchmarks.md. With arguments, runs only the
# parts whose names start with one of them, and leaves the page alone. Each part is a process that
# writes to target/bench, so a failure affects no other part. Slow results are not failures.
# SHOAL_BENCH_RUNS: samples per figure. SHOAL_BENCH_ALONE=1: skip Docker and the other peers.
cd "$(dirname "$0")/.."
. scripts/common.sh

# PROGRAM[/ARGUMENT], and the section of the page.
parts="\
cluster/rollout Rollouts on three nodes
cluster/leader Failover
host/containers Containers on one node
host/images Images
cluster/pulls Images
host/builds Builds
config Compose files
host/docker-api Docker API
network/traffic Container network
network/encryption Container network
network/published Published ports
network/range Published ports
network/balance Published ports
network/services Published ports
network/names DNS
network/restart Agent restarts
cluster/ingress HTTP ingress
cluster/hostile HTTP ingress
cluster/move Volume moves
cluster/backup Volume backups
host/syslog Logs and metrics
host/metrics Logs and metrics
cluster/dashboard Dashboard
cluster/agents Many real agents
scale Simulated large clusters
watch Components
start Components
attach Components
rules Components
commits Components
placements Components"
results=$PWD/target/bench
# Time limit of one part.
limit=30m

if [ $# -gt 0 ]; then
    for name; do
        grep -q "^$name" <<<"$parts" || fail "unknown part $name; valid values: $(cut -d' ' -f1 <<<"$parts" | xargs)"
    done
    parts=$(grep "${@/#/-e^}" <<<"$parts")
fi

need_to_build
need_programs
need_browser
# Docker decompresses layers with pigz if it finds the program.
need busybox busybox-static nft nftables ip iproute2 curl curl docker-registry docker-registry nsenter util-linux \
    dnsmasq dnsmasq-base rsync rsync pigz pigz wrk wrk h2load nghttp2-client openssl openssl python3 python3
need mkfs.ext4 e2fsprogs wg wireguard-tools /usr/share/doc/wireguard-go wireguard-go
(need restic restic mkfs.btrfs btrfs-progs && need_rclone) || say "cluster/backup lacks its programs"
PATH=$PWD/target/rclone/bin:$PATH
# Under systemd, these packages would start their daemons.
[ -d /run/systemd/system ] || (need dockerd docker.io podman podman nginx nginx caddy caddy) ||
    say "some peers are not available"
(need_docker_clients) || say "the current Docker clients and Traefik are not available"
# The Docker CLI that matches the daemon comes first, but Compose 1 is too slow to be a fair peer.
clients=$PWD/target/test-images/docker-clients/bin
export PATH=$PATH:/usr/sbin:$clients
compose_path=$clients:/usr/libexec/docker/cli-plugins
examples/images/pack.sh target/test-images nginx python postgres
examples/hello/image.sh >target/test-images/hello.tar

# `cargo bench` would compile every dependency again, because it cannot use panic = "abort". So the
# programs that measure a library in process are examples, which share the agent's release build.
# The others drive real agents: they use the development build, with optimized load generators.
examples=() benches=()
for program in $(sed 's|[/ ].*||' <<<"$parts" | sort -u); do
    case $program in
    host | cluster | network | config) benches+=(--bench "$program") ;;
    *) examples+=(--example "$program") ;;
    esac
done
build() {
    cargo build --workspace --message-format json-render-diagnostics "$@" | sed -n 's/.*"executable":"\([^"]*\)".*/\1/p'
}
say "building"
programs=$(build --release --bin agent --bin ctl "${examples[@]}")
[ ${#benches[@]} = 0 ] || programs+=$'\n'$(build --config profile.dev.package.shoal-tests.opt-level=2 "${benches[@]}")

[ $# -gt 0 ] || rm -rf "$results"
mkdir -p "$results"
environment=$(PATH=$compose_path:$PATH scripts/bench-page.py --environment)
mapfile -t settings < <(env | grep '^SHOAL_BENCH_')
failed=()
while read -r part section; do
    say "measuring $part"
    IFS=/ read -r program argument <<<"$part"
    file=$results/${part/\//-}.jsonl started=$SECONDS path=$PATH
    [ "$program" != config ] || path=$compose_path
    echo "{\"part\": \"$part\", \"section\": \"$section\", \"environment\": $environment}" >"$file"
    if as_root timeout --foreground $limit env PATH="$path" SHOAL_PROFILE=release "${settings[@]}" \
        SHOAL_BENCH_RESULTS="$file" "$(grep -E "/$program(-[0-9a-f]+)?$" <<<"$programs")" ${argument:+"$argument"} </dev/null; then
        echo "{\"seconds\": $((SECONDS - started))}" >>"$file"
    else
        failed+=("$part")
    fi
done <<<"$parts"

[ $# -gt 0 ] || scripts/bench-page.py "$results"
[ ${#failed[@]} = 0 ] ||
    fail "some parts failed; repeat them with: scripts/bench.sh ${failed[*]} && scripts/bench-page.py target/bench"
