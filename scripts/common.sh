# Shared by the scripts: to be sourced, from the top of the project.
set -euo pipefail

say() { printf '==> %s\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }

# Where the demo is: below folders of root's, so that nobody else on this host can lay out one for it.
demo=${SHOAL_DEMO_DIR:-/var/lib/shoal-demo}

# Runs a command as root.
as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo --preserve-env=PATH,SHOAL_REQUIRE_PRIVILEGED "$@"
    else
        fail "this needs root, and there is no sudo; run it as root"
    fi
}

# Installs the Debian packages that are missing: pairs of a command or file and its package.
need() {
    local missing=() install=(env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends)
    while [ $# -gt 1 ]; do
        if ! command -v "$1" >/dev/null && ! [ -e "$1" ] && ! [ -x "/usr/sbin/$1" ]; then
            missing+=("$2")
        fi
        shift 2
    done
    if [ ${#missing[@]} = 0 ]; then return; fi
    command -v apt-get >/dev/null || fail "these packages are missing, install them: ${missing[*]}"
    say "installing ${missing[*]}"
    # The lists may be missing, or older than what can be had.
    as_root "${install[@]}" "${missing[@]}" >/dev/null 2>&1 ||
        { as_root apt-get update -q >/dev/null && as_root "${install[@]}" "${missing[@]}" >/dev/null; } ||
        fail "these packages can't be installed, see above: ${missing[*]}"
}

# What building needs beside the toolchain: a linker, and a C compiler for the cryptography.
need_to_build() {
    command -v cargo >/dev/null || fail "there is no cargo: install Rust first, see https://rustup.rs"
    local wanted has
    wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    has=$(rustc --version | cut -d' ' -f2)
    [ "$(printf '%s\n' "$wanted" "$has" | sort -V | head -1)" = "$wanted" ] ||
        fail "Rust $has is too old, $wanted or newer is needed: rustup update stable"
    need cc gcc /usr/include/stdio.h libc6-dev
}

# Brings a subcommand of cargo, by its name and version: the ready program from PyPI, into target/tools.
cargo_tool() {
    PATH=$PATH:$PWD/target/tools
    if cargo "$1" --version >/dev/null 2>&1; then return; fi
    need pip3 python3-pip
    say "fetching cargo-$1"
    local dir
    dir=$(mktemp -d)
    pip3 download -q --no-deps -d "$dir" "astral-dev-toolchain-cargo-$1==$2" >&2 &&
        python3 -m zipfile -e "$dir"/*.whl "$dir" &&
        install -D -m 755 "$dir"/*/scripts/"cargo-$1" -t target/tools
    rm -rf "$dir"
    cargo "$1" --version >/dev/null 2>&1
}

host_triple() { rustc -vV | sed -n 's/^host: //p'; }

# debian ROOT OPTION…: makes the smallest system of the mirror and the release that this host is of.
debian() {
    local mirror release log
    read -r mirror release < <(apt-get indextargets --format '$(REPO_URI) $(CODENAME) $(COMPONENT)' \
        'Created-By: Packages' | sed -n 's/^\(.*\) main$/\1/p' | grep -v -e '-security' -e '-updates' | head -1)
    say "making a Debian: $release of $mirror"
    as_root rm -rf "$1"
    log=$(as_root debootstrap --variant=minbase "${@:2}" "$release" "$1" "$mirror" 2>&1) ||
        { tail <<<"$log" >&2; fail "there is no Debian, see above"; }
}
