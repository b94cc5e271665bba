#!/usr/bin/env bash
# stage.sh DIR: builds the binaries and copies all installable files into DIR. PREFIX: installation
# prefix (/usr/local). UNITS: systemd unit directory. PROFILE=dev: use the development binaries, for
# tests. BUILT: use the binaries in this directory, and do not run cargo.
dir=$(mkdir -p "$1" && realpath "$1")
cd "$(dirname "$0")/.."
. scripts/common.sh

prefix=${PREFIX:-/usr/local}
profile=${PROFILE:-release}
built=${BUILT:-target/${profile/#dev/debug}}
if [ -z "${BUILT:-}" ]; then
    need_to_build
    need python3 python3
    cargo build --profile "$profile" -p shoal-agent -p shoal-ctl
fi

install -D -s -m 755 "$built/agent" "$built/ctl" -t "$dir$prefix/bin"
mkdir -p "$dir${UNITS:-/etc/systemd/system}"
sed "s|@BIN@|$prefix/bin|" packaging/shoal.service >"$dir${UNITS:-/etc/systemd/system}/shoal.service"
# The file may later contain a join token.
install -D -m 600 packaging/agent.toml "$dir/etc/shoal/agent.toml"

share=$dir$prefix/share
mkdir -p "$share"/man/man{1,8} "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
"$built/agent" --manual >"$share/man/man8/agent.8"
"$built/ctl" manual "$share/man/man1"
"$built/ctl" completion bash >"$share/bash-completion/completions/ctl"
"$built/ctl" completion zsh >"$share/zsh/site-functions/_ctl"
"$built/ctl" completion fish >"$share/fish/vendor_completions.d/ctl.fish"
gzip -9 -n -f "$share"/man/man[18]/*
install -D -m 644 proto/proto/shoal/v1/*.proto -t "$share/shoal/proto/shoal/v1"
install -D -m 644 examples/python-client/{client.py,compose.yml,requirements.txt} -t "$share/shoal/python-client"
install -D -m 644 LICENSE -t "$share/doc/shoal"
[ -n "${BUILT:-}" ] || scripts/licenses.py >"$share/doc/shoal/THIRD-PARTY-LICENSES.txt"
