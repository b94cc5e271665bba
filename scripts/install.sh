#!/usr/bin/env bash
# Builds and installs the binaries, man pages, shell completions, systemd unit and /etc/shoal.
# PREFIX: installation prefix (/usr/local). DESTDIR: alternative root directory.
cd "$(dirname "$0")/.."
. scripts/common.sh

need nft nftables
rm -rf target/install
scripts/stage.sh target/install/files
cp packaging/{install,hooks}.sh target/install/
as_root env DESTDIR="${DESTDIR:-}" target/install/install.sh "$@"
