# shellcheck shell=bash
# Builds a patched copy of the sources, to show that a test detects a regression. Source this file
# after common.sh.

tree=target/weakened

# patch_tree PATCH...: copies the sources to $tree and applies the patches.
patch_tree() {
    local patch
    # Keep the compiled dependencies between runs, and copy the sources again.
    mkdir -p "$tree"
    find "$tree" -mindepth 1 -maxdepth 1 ! -name target -exec rm -rf {} +
    tar -c --exclude=./target --exclude=./.git --exclude=node_modules . | tar -x -C "$tree"
    # Restored files have old timestamps. Touch them so that cargo rebuilds them.
    sed -n 's|^+++ b/||p' tests/{weakened,reverted}/*.patch | (cd "$tree" && xargs touch --no-create)
    # Allow only one line of fuzz. With less context, an insertion could apply in the wrong place.
    for patch in "$@"; do
        patch --quiet --strip=1 --fuzz=1 --no-backup-if-mismatch --directory="$tree" <"$patch" ||
            fail "$patch no longer applies; regenerate it from the current code"
    done
}

# Builds the agent and ctl in $tree/target/debug.
build_tree() {
    if ! [ -e "$tree/target/debug" ] && [ -e target/debug/deps ]; then
        say "copying the compiled dependencies"
        local built=$tree/target/debug
        mkdir -p "$built/deps"
        cp -a target/debug/.fingerprint target/debug/build "$built/"
        find target/debug/deps -name '*.d' -exec cp -a -t "$built/deps" {} +
        find target/debug/deps \( -name '*.rlib' -o -name '*.rmeta' -o -name '*.so' \) -exec ln -t "$built/deps" {} +
        rm -rf "$built"/deps/*shoal* "$built"/.fingerprint/shoal* "$built"/build/shoal*
    fi
    # The patches leave unused code, which the compiler wrapper of .ci/run rejects.
    (cd "$tree" && RUSTC_WORKSPACE_WRAPPER= cargo build -q -p shoal-agent -p shoal-ctl)
}
