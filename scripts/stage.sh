#!/usr/bin/env bash
# stage.sh DIR [client]: copies all installable files, or only those of ctl, into DIR.
#   PREFIX    installation prefix (/usr/local)
#   UNITS     systemd unit directory (/etc/systemd/system)
#   PROFILE   Cargo profile (release); "dev" is for tests, and omits the license notices
#   BINARIES  directory with the programs; by default, they are built for this host
#   TARGET    Rust target of BINARIES, if they are cross-built
#   NATIVE    directory with programs that run here, to generate the man pages (BINARIES)
dir=$(mkdir -p "$1" && realpath "$1")
cd "$(dirname "$0")/.."
. scripts/common.sh

prefix=${PREFIX:-/usr/local}
profile=${PROFILE:-release}
programs=(agent ctl)
[ "${2:-}" != client ] || programs=(ctl)
built=${BINARIES:-target/${profile/#dev/debug}}
native=${NATIVE:-$built}
if [ -z "${BINARIES:-}" ]; then
    need_to_build
    cargo build --profile "$profile" -p shoal-agent -p shoal-ctl
fi

share=$dir$prefix/share
install -D -m 755 "${programs[@]/#/$built/}" -t "$dir$prefix/bin"
install -D -m 644 LICENSE -t "$share/doc/shoal"
if [ "$profile" = dev ]; then
    [ -n "${TARGET:-}" ] || strip "$dir$prefix"/bin/*
else
    need python3 python3
    scripts/licenses.py "${TARGET:-$(host_triple)}" "${programs[@]}" >"$share/doc/shoal/THIRD-PARTY-LICENSES.txt"
fi

if [ "${2:-}" != client ]; then
    units=$dir${UNITS:-/etc/systemd/system}
    mkdir -p "$units" "$dir/etc/shoal/certs.d" "$share/man/man8"
    sed "s|@BIN@|$prefix/bin|" packaging/shoal.service >"$units/shoal.service"
    # The file may later contain a join token.
    install -m 600 packaging/agent.toml "$dir/etc/shoal"
    "$native/agent" --manual >"$share/man/man8/agent.8"
fi

mkdir -p "$share"/{man/man1,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
"$native/ctl" manual "$share/man/man1"
"$native/ctl" completion bash >"$share/bash-completion/completions/ctl"
"$native/ctl" completion zsh >"$share/zsh/site-functions/_ctl"
"$native/ctl" completion fish >"$share/fish/vendor_completions.d/ctl.fish"
gzip -9 -n -f "$share"/man/man[18]/*
install -D -m 644 proto/proto/shoal/v1/*.proto -t "$share/shoal/proto/shoal/v1"
install -D -m 644 examples/python-client/{client.py,compose.yml,requirements.txt} -t "$share/shoal/python-client"
