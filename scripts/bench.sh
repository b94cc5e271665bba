#!/usr/bin/env bash
# Runs all benchmarks and regenerates docs/reference/benchmarks.md. With arguments, runs only the
# parts whose names start with one of them, and leaves the page alone. Each part is a process that
# writes to target/bench, so a failure affects no other part. Slow results are not failures.
# The argument `targets` stands for the parts that have targets.
# FROM: a Git revision at which to measure the parts whose targets are relative to it, and the parts
# that are named in the arguments. Its programs and results are kept and reused.
# SHOAL_BENCH_RUNS: samples per figure. SHOAL_BENCH_ALONE=1: skip Docker and the other peers.
# SHOAL_BENCH_CASES: comma-separated words that select cases of the part `features`.
cd "$(dirname "$0")/.."
. scripts/common.sh

# PROGRAM[/ARGUMENT], and the section of the page.
parts="\
cluster/application A real application
cluster/rollout Rollouts on three nodes
cluster/leader Failover
features Every feature
host/containers Containers on one node
host/health Containers on one node
host/written-data Containers on one node
host/images Images
cluster/pulls Images
host/builds Builds
config Compose files
host/docker-api Docker API
host/docker-build Builds with the Docker CLI
network/traffic Container network
network/encryption Container network
network/published Published ports
network/range Published ports
network/balance Published ports
network/services Published ports
network/names DNS
network/restart Agent restarts
host/manager-start Agent restarts
cluster/ingress HTTP ingress
cluster/hostile HTTP ingress
cluster/address HTTP ingress
cluster/retry HTTP ingress
host/readiness HTTP ingress
cluster/git Deploys from Git
cluster/move Volume moves
cluster/mirror Mirrored volumes
cluster/migrate Migration from Docker
cluster/backup Volume backups
cluster/wal Continuous backups of PostgreSQL
host/syslog Logs and metrics
host/logs Logs and metrics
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
# Time limit of one part: about twice what the longest takes on two cores.
limit=30m

{ read -ra target_parts && read -ra from_parts; } < <(scripts/bench-page.py --target-parts)
if [ "$*" = targets ]; then set -- "${target_parts[@]}"; else from_parts+=("$@"); fi
if [ $# -gt 0 ]; then
    for name; do
        grep -q "^$name" <<<"$parts" || fail "unknown part $name; valid values: $(cut -d' ' -f1 <<<"$parts" | xargs)"
    done
    parts=$(grep "${@/#/-e^}" <<<"$parts")
fi

is_selected() { grep -qE "^($1) " <<<"$parts"; }

need_to_build
need_programs
! is_selected cluster/mirror || scripts/mirror-vm.sh || say "cluster/mirror lacks its programs"
! is_selected cluster/dashboard || need_browser
# Docker decompresses layers with pigz if it finds the program.
need busybox busybox-static nft nftables ip iproute2 curl curl nsenter util-linux \
    dnsmasq dnsmasq-base rsync rsync pigz pigz wrk wrk h2load nghttp2-client openssl openssl python3 python3
need mkfs.ext4 e2fsprogs wg wireguard-tools /usr/share/doc/wireguard-go wireguard-go
! is_selected cluster/backup || (need restic restic mkfs.btrfs btrfs-progs && need_rclone) ||
    say "cluster/backup lacks its programs"
! is_selected features || need restic restic git git
! is_selected cluster/wal || (need restic restic && examples/images/pack-postgres.sh target/test-images official-18) ||
    say "cluster/wal lacks its programs"
PATH=$PWD/target/rclone/bin:$PATH
# Under systemd, these packages would start their daemons.
[ -d /run/systemd/system ] || ! is_selected cluster/ingress || (need nginx nginx caddy caddy) ||
    say "nginx and Caddy are not available"
! is_selected 'features|config|host/logs|host/docker-api|host/docker-build|cluster/ingress|cluster/migrate' ||
    (need_docker_clients) || say "the current Docker clients and Traefik are not available"
# dockerd needs iptables.
(need iptables iptables && scripts/bench-docker.sh) || say "Docker is not available"
docker=$PWD/target/bench-docker/bin
# The Docker CLI that matches the daemon comes first, but Compose 1 is too slow to be a fair peer.
clients=$PWD/target/test-images/docker-clients/bin
export PATH=$docker:$PATH:/usr/sbin:$clients
compose_path=$clients:/usr/libexec/docker/cli-plugins
examples/images/pack.sh target/test-images nginx python postgres
! is_selected cluster/application || examples/images/pack.sh target/test-images webapp
examples/hello/image.sh >target/test-images/hello.tar

# One release build serves the agent and all programs, so that no crate is compiled twice.
targets=(--bin agent --bin ctl)
for program in $(sed 's|[/ ].*||' <<<"$parts" | sort -u); do
    case $program in
    host | cluster | network | features | config) targets+=(--bench "$program") ;;
    *) targets+=(--example "$program") ;;
    esac
done
say "building"
programs=$(cargo build --workspace --release --message-format json-render-diagnostics "${targets[@]}" |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')

old=
if [ -n "${FROM:-}" ]; then
    commit=$(git rev-parse -q --verify "$FROM^{commit}") || fail "invalid FROM \"$FROM\": expected a Git revision"
    work=$PWD/target/bench-from
    old=$work/$commit
    if ! [ -x "$old/ctl" ]; then
        build_revision "$commit" "$work" --workspace --release --bin agent --bin ctl
        install -D -t "$old" "$work"/build/release/{agent,ctl}
    fi
fi

[ $# -gt 0 ] || rm -rf "$results"
mkdir -p "$results"
environment=$(PATH=$compose_path:$PATH scripts/bench-page.py --environment)
mapfile -t settings < <(env | grep '^SHOAL_BENCH_')
settings+=("SHOAL_TEST_PROGRAMS=$docker")
# measure RESULTS BINARIES REVISION: runs $part with the programs in the directory BINARIES, under target.
measure() {
    local file=$1/${part/\//-}.jsonl started=$SECONDS path=$PATH program argument executable
    IFS=/ read -r program argument <<<"$part"
    [ "$program" != config ] || path=$compose_path
    [ "$part" != cluster/address ] || path=$path:$PWD/target/programs/bin
    executable=$(grep -E "/$program(-[0-9a-f]+)?$" <<<"$programs")
    echo "{\"part\": \"$part\", \"section\": \"$section\", \"revision\": \"$3\"," \
        "\"environment\": $environment}" >"$file"
    as_root timeout --foreground $limit env PATH="$path" SHOAL_PROFILE="$2" "${settings[@]}" \
        SHOAL_BENCH_RESULTS="$file" "$executable" ${argument:+"$argument"} </dev/null &&
        echo "{\"seconds\": $((SECONDS - started))}" >>"$file"
}
# Whether to measure $part at FROM. Only the parts that drive agents can use other programs.
is_compared_with_old() {
    [[ $old && $part =~ ^(host/|cluster/|network/|features) ]] && grep -q "${from_parts[@]/#/-e^}" <<<"$part"
}
failed=()
while read -r part section; do
    if is_compared_with_old; then
        name=${part/\//-}
        if ! grep -qs '^{"seconds"' "$old/$name.jsonl"; then
            say "measuring $part at $FROM"
            measure "$old" "bench-from/$commit" "$commit" || say "$part failed at $FROM"
        fi
        cp "$old/$name.jsonl" "$results/$name.before.jsonl"
    fi
    say "measuring $part"
    measure "$results" release "" || failed+=("$part")
done <<<"$parts"

[ $# -gt 0 ] || scripts/bench-page.py "$results"
! is_selected features || scripts/bench-page.py --features "$results"
! is_selected "$(IFS='|' && echo "${target_parts[*]}")" || scripts/bench-page.py --targets "$results"
[ ${#failed[@]} = 0 ] ||
    fail "some parts failed; repeat them with: scripts/bench.sh ${failed[*]} && scripts/bench-page.py target/bench"
