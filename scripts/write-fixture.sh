#!/usr/bin/env bash
# write-fixture.sh [FROM]: writes tests/fixtures/data-PROTOCOL.tar.gz, with everything that a release
# can store. FROM is a Git revision, or a directory with `agent` and `ctl`. The default is the working
# tree. See docs/internals/changing-formats.md.
from=${1:-}
[ ! -d "$from" ] || from=$(realpath "$from")
cd "$(dirname "$0")/.." || exit
. scripts/common.sh

[ "$(uname -m)" = x86_64 ] || fail "the images in the fixtures are for x86_64, so write them on such a host"
need nft nftables ip iproute2 busybox busybox-static faketime faketime restic restic git git \
    curl curl openssl openssl python3 python3 strip binutils mkfs.ext4 e2fsprogs
if [ -d "$from" ]; then
    binaries=$from
elif [ -n "$from" ]; then
    commit=$(git rev-parse -q --verify "$from^{commit}") ||
        fail "$from is neither a Git revision nor a directory with agent and ctl"
    need_to_build
    build_revision "$commit" "$PWD/target/upgrade" -p shoal-agent -p shoal-ctl
    binaries=target/upgrade/build/debug
else
    need_to_build
    cargo build --workspace --bin agent --bin ctl
    binaries=target/debug
fi

work=$(mktemp -d)
clean_up() {
    # The recipe's processes and mounts end with its namespaces, but the cgroups of its agents do not.
    # Their names are derived from /srv/data and /srv/worker.
    as_root find /sys/fs/cgroup -regextype posix-extended -type d -regex '.*/shoal-(800a24|15aa57)(/.*)?' -delete || true
    rm -rf "$work"
}
trap clean_up EXIT
install -s -D -t "$work/srv/tmp/bin" "$binaries"/{agent,ctl}
cp -R tests/fixtures/recipe tests/src/git_server.py "$work/srv/tmp"
cp agent/engine/corpus/postgres/17.tar.gz "$work/srv/tmp/postgres.tar.gz"
# The recipe gets a disk of its own, because an agent records the source of a bind mount.
PATH=$PATH:/usr/sbin mkfs.ext4 -q -d "$work/srv" "$work/disk" 16G >/dev/null

say "storing data with $("$work/srv/tmp/bin/agent" --version)"
as_root env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin unshare --mount --net --uts --pid --kill-child --mount-proc \
    bash -ec "mount -o loop '$work/disk' /srv && exec bash /srv/tmp/recipe/recipe.sh '$work/fixture.tar.gz'" ||
    fail "the recipe failed (see above)"

fixture=tests/fixtures/data-$(tar -xzOf "$work/fixture.tar.gz" data/format).tar.gz
install -m 644 "$work/fixture.tar.gz" "$fixture"
say "wrote $fixture"
