#!/usr/bin/env bash
# Upgrades a loaded five-node cluster to the working tree. FROM is a Git revision, or a directory
# with the old `agent` and `ctl`. The default is the previous release.
cd "$(dirname "$0")/.."
. scripts/common.sh

# Release 0.3.0. See "The first change after a release" in docs/internals/changing-formats.md.
previous_release=397ff31eb9e01564df62ff76633ac2c45a1c5f84

if [ -n "${FROM:-}" ] && [ -f "$FROM/agent" ] && [ -f "$FROM/ctl" ]; then
    old=$(realpath "$FROM")
else
    need_to_build
    need git git
    from=${FROM:-$previous_release}
    commit=$(git rev-parse -q --verify "$from^{commit}") ||
        fail "cannot find $from; run \"git fetch --unshallow\", or set FROM to a Git revision or to a directory with agent and ctl"
    git cat-file -e "$commit:proto/baseline.binpb" 2>/dev/null ||
        fail "$from is older than the first frozen formats, so it cannot be upgraded"
    work=$PWD/target/upgrade
    old=$work/$commit
    if ! [ -x "$old/ctl" ]; then
        build_revision "$commit" "$work" -p shoal-agent -p shoal-ctl
        install -D -t "$old" "$work"/build/debug/{agent,ctl}
    fi
fi
say "upgrading from $("$old/agent" --version) in $old"
SHOAL_UPGRADE_FROM=$old scripts/test.sh --ignored upgrade::{rolling,inactive_features,old_state}::

if [ "$(uname -m)" = x86_64 ]; then
    scripts/mirror-vm.sh
    SHOAL_UPGRADE_FROM=$old scripts/test.sh --ignored upgrade::mirrored_volume::
fi

if [ "$("$old/agent" --version)" = "agent $(shoal_version)" ]; then
    say 'not testing "ctl cluster upgrade", because both builds have the same version'
    exit
fi
export SHOAL_UPGRADE_PACKAGES=$PWD/target/upgrade/packages
scripts/package-revision.sh "${commit:-$previous_release}" "$old" "$SHOAL_UPGRADE_PACKAGES"
need_rclone
mkdir -p target/hosts
as_root scripts/hosts.sh bootstrap
scripts/test.sh --ignored upgrade::over_ssh::
