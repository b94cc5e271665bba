#!/usr/bin/env bash
# Builds the release artifacts for this host's architecture in target/dist: the .deb, the archive
# for other distributions, a client-only archive, license notices, release notes and checksums.
cd "$(dirname "$0")/.."
. scripts/common.sh

version=$(shoal_version)
notes=docs/releases/$version.md
[ -e "$notes" ] || fail "the release notes are missing; write $notes"
grep -q "^## $version\b" CHANGELOG.md || fail "CHANGELOG.md has no section for $version"

umask 022
VERSION=$version PROFILE=release scripts/package.sh
full=shoal-$version-$(uname -m)
client=shoal-ctl-$version-$(uname -m)
rm -rf target/dist
mkdir -p "target/dist/$client"
cp target/package/{"shoal_${version}_$(dpkg --print-architecture).deb","$full.tar.gz"} target/dist
cp "$notes" target/dist/RELEASE-NOTES.md
cd target/dist

say "packing the client"
tar -xf "$full.tar.gz" -C "$client" --strip-components=4 --exclude=bin/agent --exclude=man8 \
    "$full/files/usr/local"
[ "$("$client/bin/ctl" --version)" = "ctl $version" ] || fail "the packed client is not version $version"
cp "$client/share/doc/shoal/THIRD-PARTY-LICENSES.txt" .
tar --owner=0 --group=0 --sort=name -czf "$client.tar.gz" "$client"
rm -r "$client"

sums=$(sha256sum -- *)
say "the release is in target/dist"
tee SHA256SUMS <<<"$sums"
