#!/usr/bin/env bash
# build.sh DIR: builds the attack programs for the escape tests into DIR.
cd "$(dirname "$0")/../.."
. scripts/common.sh

triple=$(host_triple)
# Link statically, so that the binary runs in any container.
cargo rustc -q -p shoal-attacker --release --target "$triple" -- -C target-feature=+crt-static
install -m 755 "target/$triple/release/attacker" "$1/attacker"
cc -shared -fPIC -o "$1/libnss_attacker.so.2" tests/attacker/library.c
cc -O2 -o "$1/card" tests/attacker/card.c
for name in group headless peer traced; do cc -O2 -static -pthread -o "$1/$name" "tests/attacker/$name.c"; done
