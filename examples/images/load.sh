#!/usr/bin/env bash
# Builds the images of an example from Debian packages (pack.sh) and imports them on this node.
[ $# = 1 ] || { echo "usage: $0 EXAMPLE" >&2; exit 2; }
cd "$(dirname "$0")/../.."
. scripts/common.sh

file=examples/$1/compose.yml
[ -e "$file" ] || fail "no such example: $1"
# Prefer an installed ctl to the development build.
ctl=$(command -v ctl || echo "$PWD/target/debug/ctl")
# An example with Dockerfiles needs their base images.
if compgen -G "examples/$1/*/Dockerfile" >/dev/null; then
    images=$(sed -n 's/^FROM \([a-z-]*\).*/\1/p' "examples/$1"/*/Dockerfile |
        grep -xFf <(basename -s .start examples/images/*.start))
else
    images=$("$ctl" stack config --profile '*' --images -f "$file")
fi
mapfile -t images < <(sort -u <<<"$images")
examples/images/pack.sh target/test-images "${images[@]}"
for image in "${images[@]}"; do
    say "importing $image"
    "$ctl" image import "target/test-images/$image.tar" "$image" --entrypoint '["/start"]' >/dev/null
done
