#!/usr/bin/env bash
# Builds what the suite of escapes has in its images, into a folder: attacker/build.sh FOLDER
cd "$(dirname "$0")/../.."
. scripts/common.sh

triple=$(host_triple)
# Without libraries, for any container.
cargo rustc -q -p shoal-attacker --release --target "$triple" -- -C target-feature=+crt-static
install -m 755 "target/$triple/release/attacker" "$1/attacker"
cc -shared -fPIC -o "$1/libnss_attacker.so.2" tests/attacker/library.c
cc -O2 -o "$1/card" tests/attacker/card.c
for name in group headless peer traced; do cc -O2 -static -pthread -o "$1/$name" "tests/attacker/$name.c"; done
