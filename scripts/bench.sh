#!/usr/bin/env bash
# Runs the benchmarks, against Docker if it is installed, and prints medians and ratios. Slow
# results are not failures. SHOAL_BENCH_RUNS: samples per figure. SHOAL_BENCH_ALONE=1: skip Docker
# and the other peers.
cd "$(dirname "$0")/.."
. scripts/common.sh

need_to_build
need_rsyslog
need busybox busybox-static nft nftables ip iproute2 curl curl docker-registry docker-registry nsenter util-linux \
    dnsmasq dnsmasq-base rsync rsync docker-compose docker-compose
need wrk wrk h2load nghttp2-client openssl openssl
examples/images/pack.sh target/test-images nginx
need_browser
say "building"
cargo build --release -q -p shoal-agent -p shoal-ctl
cargo bench -q -p shoal-tests --no-run
mkdir -p target/test-images
examples/hello/image.sh >target/test-images/hello.tar
export SHOAL_PROFILE=release
# bench_program PACKAGE NAME: prints the path of a benchmark executable.
bench_program() {
    cargo bench -q -p "$1" --bench "$2" --no-run --message-format=json 2>/dev/null |
        sed -n "s/.*\"executable\":\"\([^\"]*$2-[^\"]*\)\".*/\1/p" | tail -1
}
say "measuring the runtime alone"
as_root "$(bench_program shoal-runtime start)"
say "measuring firewall updates"
as_root "$(bench_program shoal-network rules)"
say "measuring network attachment"
as_root "$(bench_program shoal-network attach)"
say "measuring the raft log"
cargo bench -q -p shoal-manager --bench commits
cargo bench -q -p shoal-manager --bench placements
say "measuring compose files"
cargo bench -q -p shoal-compose --bench config
say "measuring a host"
if [ "$(id -u)" = 0 ]; then
    cargo bench -q -p shoal-tests "$@"
else
    triple=$(host_triple | tr 'a-z-' 'A-Z_')
    env "CARGO_TARGET_${triple}_RUNNER=sudo --preserve-env=SHOAL_PROFILE,SHOAL_BENCH_RUNS,SHOAL_BENCH_ALONE" \
        cargo bench -q -p shoal-tests "$@"
fi
