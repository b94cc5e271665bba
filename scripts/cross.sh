#!/usr/bin/env bash
# cross.sh TARGET...: builds for Rust targets into target/cross/build/TARGET/PROFILE, and checks that
# the binaries can load there. Only the glibc targets have an agent. PROFILE: Cargo profile
# (release). Zig is the C compiler and linker (docs/internals/compiling.md#release-builds).
cd "$(dirname "$0")/.."
. scripts/common.sh

rust_version=1.94.0
zig_packages=(ziglang==0.17.1 cargo-zigbuild==0.24.1)
glibc_version=2.28
export MACOSX_DEPLOYMENT_TARGET=13.0
profile=${PROFILE:-release}
mkdir -p target/cross
home=$(realpath target/cross)

need_zig() {
    PATH=$home/zig/bin:$PATH
    if [ "$(cat "$home/zig/recipe" 2>/dev/null)" = "${zig_packages[*]}" ]; then return; fi
    python3 -c 'import ensurepip' 2>/dev/null || need /usr/share/doc/python3-venv python3-venv
    say "installing Zig"
    python3 -m venv "$home/zig"
    "$home/zig/bin/pip" install -q "${zig_packages[@]}"
    echo "${zig_packages[*]}" >"$home/zig/recipe"
}

# need_toolchain TARGET: selects the pinned Rust version, with a standard library for the target.
need_toolchain() {
    local conda=(-q -y -p "$home/rust" --override-channels -c conda-forge)
    if ! command -v micromamba >/dev/null; then
        command -v rustup >/dev/null || fail "cross builds need rustup or micromamba; see https://rustup.rs"
        rustup -q toolchain install $rust_version --no-self-update --profile minimal --target "$1"
        export RUSTUP_TOOLCHAIN=$rust_version
        return
    fi
    PATH=$home/rust/bin:$PATH
    if [[ $("$home/rust/bin/rustc" --version 2>/dev/null) != "rustc $rust_version "* ]]; then
        say "installing Rust $rust_version"
        rm -rf "$home/rust"
        micromamba create "${conda[@]}" rust=$rust_version rust-src=$rust_version
    fi
    if [ -d "$home/rust/lib/rustlib/$1" ]; then return; fi
    case $1 in
    *-musl) build_standard_library "$1" ;;
    *) micromamba install "${conda[@]}" "rust-std-$1=$rust_version" ;;
    esac
}

# build_standard_library TARGET: adds a target that conda-forge lacks to the toolchain. Using
# -Zbuild-std for Shoal itself would enable unstable features in its dependencies.
build_standard_library() (
    say "building the standard library for $1"
    work=$home/std-$1
    mkdir -p "$work"/{src,sysroot/lib/self-contained}
    cd "$work"
    printf '[package]\nname = "empty"\nedition = "2024"\n[workspace]\n[profile.release]\npanic = "abort"\n' >Cargo.toml
    : >src/lib.rs
    RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Cembed-bitcode=yes \
        cargo build -q --release --target-dir target --target "$1" -Zbuild-std=std,panic_abort
    cp target/"$1"/release/deps/*.rlib sysroot/lib
    rm sysroot/lib/libempty-*
    # rustc looks for these startup files, and cargo-zigbuild replaces them with Zig's.
    touch sysroot/lib/self-contained/{crt1,rcrt1,crti,crtbegin,crtbeginS,crtend,crtendS,crtn}.o
    mv sysroot "$home/rust/lib/rustlib/$1"
    rm -rf "$work"
)

[ $# != 0 ] || fail "usage: $0 TARGET..."
for target; do
    [[ " ${release_targets[*]} " = *" $target "* ]] || fail "unknown target $target; valid values: ${release_targets[*]}"
done
need_to_build
need python3 python3
need_zig
# Cross builds use another compiler than the lints.
unset RUSTC_WORKSPACE_WRAPPER
export CARGO_TARGET_DIR=$home/build CARGO_INCREMENTAL=0
for target; do
    need_toolchain "$target"
    say "building for $target"
    programs=(ctl) suffix= options=()
    [[ $target != *-gnu ]] || programs=(agent ctl) suffix=.$glibc_version
    # The standard library for musl is built without unwinding, which only the agent needs.
    [[ $target != *-musl ]] || options=(--config "profile.$profile.panic=\"abort\"")
    cargo zigbuild --locked "${options[@]}" --profile "$profile" --target "$target$suffix" "${programs[@]/#/--package=shoal-}"
    scripts/check-binary.py "$target$suffix" "${programs[@]/#/$home/build/$target/$profile/}"
done
