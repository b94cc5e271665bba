#!/bin/sh
# Installs Shoal from the folder that this file is in, or brings it up to date: containers go on meanwhile, and
# settings stay. "install.sh remove" takes it away again. DESTDIR: below another root than this host's.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=${DESTDIR:-}
fail() { echo "error: $*" >&2; exit 1; }
[ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "this needs root: sudo $0 $*"
# Nobody but systemd itself knows whether it runs this host.
with_systemd() { [ -z "$root" ] && [ -d /run/systemd/system ]; }
umask 022
files() { (cd "$here/files" && find . -type f | cut -c3-); }

case ${1:-install} in
install)
    files | while read -r file; do
        case $file in etc/*) [ ! -e "$root/$file" ] || continue ;; esac
        mkdir -p "$root/$(dirname "$file")"
        # A program that runs can't be written to, but another one can take its name.
        # Not its owner: that is whoever has unpacked it, and would be root at the agent's next start.
        install -m "$(stat -c %a "$here/files/$file")" "$here/files/$file" "$root/$file.new"
        mv -f "$root/$file.new" "$root/$file"
    done
    mkdir -p "$root/etc/shoal/certs.d"
    PATH=$PATH:/usr/sbin:/sbin
    command -v nft >/dev/null || command -v iptables >/dev/null || echo "still missing: nft or iptables"
    if with_systemd; then
        systemctl daemon-reload
        systemctl try-restart shoal || echo "the agent does not start; \"journalctl -u shoal\" says why" >&2
        echo "installed; start it with: systemctl enable --now shoal"
    else
        echo "installed; start it with: agent"
    fi
    ;;
remove)
    if with_systemd; then systemctl disable --now shoal || true; fi
    agent=$(files | grep '/bin/agent$')
    # Nobody could stop them any more.
    if [ -z "$root" ] && [ -x "/$agent" ]; then "/$agent" --end-containers || true; fi
    files | grep -v '^etc/shoal/' | while read -r file; do rm -f "$root/$file"; done
    if with_systemd; then systemctl daemon-reload; fi
    echo "removed; /etc/shoal and /var/lib/shoal stay"
    ;;
*) fail "usage: $0 [install|remove]" ;;
esac
