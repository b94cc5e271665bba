#!/usr/bin/env bash
# inputs.sh RUN...: installs or downloads what these runs of test.sh need, except what cargo builds.
# "lint" stands for lint.sh. Packages that come with a service are only unpacked, under target.
cd "$(dirname "$0")/.."
. scripts/common.sh

runs=" $* "
wants() { for run; do [[ $runs != *" $run "* ]] || return 0; done; return 1; }
started=()
# Runs a download in the background. It must not install packages: apt cannot run concurrently.
background() { "$@" & started+=($!); }

need python3 python3 pip3 python3-pip
if wants tests iptables vm package; then
    apt-cache show debootstrap >/dev/null 2>&1 || ! command -v apt-get >/dev/null || update_package_lists
    need nft nftables iptables iptables ip iproute2 busybox busybox-static curl curl nsenter util-linux
fi
if wants package; then
    need debootstrap debootstrap
    background need_package_test_root
fi
if wants tests iptables; then
    background examples/images/pack.sh target/test-images
    background pip_install python-grpc examples/python-client/requirements.txt grpcio-reflection==1.86.0
    background pip_install python-docker tests/tests/docker_api/python/requirements.txt
    background pip_install python-smtp tests/tests/monitoring/smtp/requirements.txt
    need openssl openssl zstd zstd strace strace faketime faketime mkfs.btrfs btrfs-progs restic restic \
        pebble pebble tcpdump tcpdump /usr/share/doc/wireguard-go wireguard-go
    # Most hosts have these already, but a minimal system does not.
    need ps procps git git xz xz-utils bzip2 bzip2 /etc/services netbase /usr/share/zoneinfo/UTC tzdata
    need_programs
    cargo_tool nextest "$nextest_version" || say "cargo-nextest is not available"
fi
if wants tests; then need_browser; fi
if wants vm; then need_vm; fi
if wants lint; then
    background need_linters
    npm_install agent/dashboard/web
    cargo_tool deny "$deny_version" || true
fi
for download in "${started[@]}"; do wait "$download" || fail "a download failed (see above)"; done
