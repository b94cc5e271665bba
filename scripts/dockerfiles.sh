#!/usr/bin/env bash
# Builds C, Rust, Python and JavaScript projects (tests/tests/compatibility/docker/projects) with
# Shoal, both Docker builders and podman, and compares the images. Base images and dependencies come
# from a mirror inside the test's network, cached in target/dockerfiles.
cd "$(dirname "$0")/.."
. scripts/common.sh

need debootstrap debootstrap dpkg-scanpackages dpkg-dev python3 python3 podman podman
made=$PWD/target/dockerfiles
served=$made/mirror
address=203.0.113.9:8000

# Mirrors Debian packages with the dependencies that a minimal system lacks.
mirror_debian() {
    local root=$made/debian
    mkdir -p "$served/apt/partial"
    debian "$root"
    apt-get install -y -q --no-install-recommends --download-only -o "Dir::State::status=$root/var/lib/dpkg/status" \
        -o "Dir::Cache::archives=$served/apt" -o Debug::NoLocking=true -o APT::Sandbox::User=root "$@" >/dev/null
    # apt writes the colon of an epoch as %3a, which the HTTP server would decode.
    (cd "$served/apt" && for file in *%3a*; do mv "$file" "${file/\%3a/_}"; done && dpkg-scanpackages . >Packages 2>/dev/null)
    echo "deb [trusted=yes] http://$address/apt ./" | as_root tee "$root/etc/apt/sources.list" >/dev/null
    as_root tar -C "$root" -c --exclude='./var/cache/apt/archives/*.deb' --exclude='./var/lib/apt/lists/*_*' . >"$made/debian.new"
    as_root rm -rf "$root"
    mv "$made/debian.new" "$made/debian.tar"
}

# Creates a wheel and its index page (PEP 427, PEP 503).
mirror_python() {
    local about=greeting-1.0.dist-info wheel=greeting-1.0-py3-none-any.whl
    mkdir -p "$served/pip/greeting/$about"
    cd "$served/pip/greeting"
    echo 'TEXT = "works: python"' >greeting.py
    printf 'Metadata-Version: 2.1\nName: greeting\nVersion: 1.0\n' >$about/METADATA
    printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' >$about/WHEEL
    printf '%s,,\n' greeting.py $about/{METADATA,WHEEL,RECORD} >$about/RECORD
    python3 -m zipfile -c $wheel greeting.py $about
    echo "<!DOCTYPE html><a href=\"$wheel\">$wheel</a>" >index.html
}

# Creates an npm package and its registry metadata.
mirror_node() {
    local about='"name": "greeting", "version": "1.0.0"'
    mkdir -p "$served/npm/package"
    cd "$served/npm"
    echo "{$about}" >package/package.json
    echo 'module.exports = "works: node";' >package/index.js
    tar -czf greeting.tgz package
    cat >greeting <<JSON
{"name": "greeting", "dist-tags": {"latest": "1.0.0"},
 "versions": {"1.0.0": {$about, "dist": {"tarball": "http://$address/npm/greeting.tgz"}}}}
JSON
}

if ! [ "$made/debian.tar" -nt scripts/dockerfiles.sh ]; then
    as_root rm -rf "$made"
    say "creating the package mirror"
    (mirror_python)
    (mirror_node)
    mirror_debian gcc libc6-dev make libjansson-dev cargo librust-itoa-dev python3-venv nodejs npm
fi
SHOAL_DOCKERFILES=$made scripts/test.sh --ignored docker::projects
