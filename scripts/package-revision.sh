#!/usr/bin/env bash
# package-revision.sh REVISION BINARIES OUT: packs existing debug binaries as OUT/shoal.deb and
# OUT/shoal.tar.gz, with the packaging scripts and the unit of a Git revision. For upgrade tests.
binaries=$(realpath "$2") out=$(realpath -m "$3")
cd "$(dirname "$0")/.."
. scripts/common.sh

need git git dpkg-deb dpkg strip binutils
source=$out/source
rm -rf "$source"
trap 'rm -rf "$source"' EXIT
install -s -D -t "$source/target/debug" "$binaries"/{agent,ctl}
git archive "$1" | tar -x -C "$source"
BINARIES=target/debug PROFILE=dev "$source/scripts/package.sh" >/dev/null
mv "$source"/target/package/*.deb "$out/shoal.deb"
mv "$source"/target/package/*.tar.gz "$out/shoal.tar.gz"
