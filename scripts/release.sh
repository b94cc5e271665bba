#!/usr/bin/env bash
# release.sh [WORD]...: cross-builds the release into target/dist, with the install script, license
# notices, release notes and checksums. Words select the Rust targets that contain one of them.
#   PROFILE            "release-test" builds unoptimized programs, for tests
#   OUT                output directory, whose earlier release is replaced
#   SHOAL_RELEASE_URL  where "ctl node add" looks for packages; {version} stands for the version
#   SHOAL_SIGNING_KEY  file with the publisher's private P-256 key, which signs the checksums
cd "$(dirname "$0")/.."
. scripts/common.sh

export VERSION PROFILE=${PROFILE:-release} OUT=${OUT:-target/dist}
VERSION=$(shoal_version)
grep -q "^## $VERSION\b" CHANGELOG.md || fail "CHANGELOG.md has no section for $VERSION"
[[ $PROFILE = release || $PROFILE = release-test ]] || fail "unknown profile $PROFILE; valid values: release, release-test"
for word; do
    [[ ${release_targets[*]} = *"$word"* ]] || fail "no target contains \"$word\"; the targets are ${release_targets[*]}"
done
mapfile -t targets < <(printf '%s\n' "${release_targets[@]}" | grep -F "$(printf '%s\n' "$@")")

# ctl is built with the public key, and requires it of the packages that it installs.
unset SHOAL_RELEASE_PUBLIC_KEY
if [ -n "${SHOAL_SIGNING_KEY:-}" ]; then
    need openssl openssl
    signing_key=$(realpath -e "$SHOAL_SIGNING_KEY")
    SHOAL_RELEASE_PUBLIC_KEY=$(openssl pkey -in "$signing_key" -pubout)
    # The start of every P-256 public key (RFC 5480, section 2), in Base64.
    [[ $SHOAL_RELEASE_PUBLIC_KEY = *MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE* ]] ||
        fail "$signing_key is not a P-256 key; see \"Make a release\" in CONTRIBUTING.md"
    export SHOAL_RELEASE_PUBLIC_KEY
fi

[[ ${targets[*]} != *-gnu* ]] || need dpkg-deb dpkg rpmbuild rpm
scripts/cross.sh "${targets[@]}"
binaries() { echo "target/cross/build/$1/$PROFILE"; }
# The programs generate their own man pages, so one build must run on this host.
host=$(uname -m)-unknown-linux
if [[ ${targets[*]} = *$host-gnu* ]]; then
    NATIVE=$(binaries "$host-gnu")
elif [[ ${targets[*]} = *$host-musl* && ${targets[*]} != *-gnu* ]]; then
    NATIVE=$(binaries "$host-musl")
else
    cargo build -p shoal-agent -p shoal-ctl
    NATIVE=target/debug
fi
export NATIVE
[ "$("$NATIVE/ctl" --version)" = "ctl $VERSION" ] || fail "the programs are not version $VERSION"

umask 022
mkdir -p "$OUT"
rm -f "$OUT"/{SHA256SUMS{,.sig},shoal[-_]*.{deb,rpm,tar.gz}}
for target in "${targets[@]}"; do
    say "packing $target"
    formats=(client)
    [[ $target != *-gnu ]] || formats=(deb rpm archive)
    TARGET=$target BINARIES=$(binaries "$target") scripts/package.sh "${formats[@]}" >/dev/null
done
scripts/licenses.py "$host-gnu" agent ctl >"$OUT/THIRD-PARTY-LICENSES.txt"
cp packaging/get-shoal.sh "$OUT"
# The release notes are the changelog's section for this version.
awk -v version="$VERSION" '/^## / { is_selected = $2 == version } is_selected' CHANGELOG.md >"$OUT/RELEASE-NOTES.md"
# A forge's release page does not resolve links to the repository's files.
if [[ ${SHOAL_RELEASE_URL:-} = */releases/download/* ]]; then
    files=${SHOAL_RELEASE_URL%/releases/download/*}/blob/v$VERSION
    sed -i -E "s|\]\(([^):]+)\)|]($files/\1)|g" "$OUT/RELEASE-NOTES.md"
fi

say "the release is in $OUT"
cd "$OUT"
sha256sum shoal[-_]* get-shoal.sh RELEASE-NOTES.md THIRD-PARTY-LICENSES.txt | tee SHA256SUMS
if [ -n "${SHOAL_SIGNING_KEY:-}" ]; then
    openssl dgst -sha256 -sign "$signing_key" -out SHA256SUMS.sig SHA256SUMS
    say "signed SHA256SUMS"
else
    say "the release is not signed; to publish it, set SHOAL_SIGNING_KEY"
fi
