#!/bin/sh
# Installs or upgrades Shoal from this script's directory. Containers keep running and the
# configuration is kept. "install.sh remove" uninstalls it. DESTDIR: alternative root directory.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=${DESTDIR:-}
fail() { echo "error: $*" >&2; exit 1; }
[ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "this needs root: sudo $0 $*"
# Detects a running systemd as sd_booted(3) does.
with_systemd() { [ -z "$root" ] && [ -d /run/systemd/system ]; }
umask 022
files() { (cd "$here/files" && find . -type f | cut -c3-); }

case ${1:-install} in
install)
    files | while read -r file; do
        case $file in etc/*) [ ! -e "$root/$file" ] || continue ;; esac
        mkdir -p "$root/$(dirname "$file")"
        # A running binary cannot be overwritten, so replace it by rename. Do not preserve the
        # owner: the user who unpacked the archive could otherwise modify the agent and gain root.
        install -m "$(stat -c %a "$here/files/$file")" "$here/files/$file" "$root/$file.new"
        mv -f "$root/$file.new" "$root/$file"
    done
    mkdir -p "$root/etc/shoal/certs.d"
    PATH=$PATH:/usr/sbin:/sbin
    command -v nft >/dev/null || command -v iptables >/dev/null || echo "warning: the agent needs nft or iptables; install one of them"
    if with_systemd; then
        systemctl daemon-reload
        systemctl try-restart shoal || echo "the agent failed to start; see \"journalctl -u shoal\"" >&2
        echo "installed; start it with: systemctl enable --now shoal"
    else
        echo "installed; start it with: agent"
    fi
    ;;
remove)
    if with_systemd; then systemctl disable --now shoal || true; fi
    agent=$(files | grep '/bin/agent$')
    # Stop the containers now, because they cannot be managed without the agent.
    if [ -z "$root" ] && [ -x "/$agent" ]; then "/$agent" --end-containers || true; fi
    files | grep -v '^etc/shoal/' | while read -r file; do rm -f "$root/$file"; done
    if with_systemd; then systemctl daemon-reload; fi
    echo "removed; /etc/shoal and /var/lib/shoal were kept"
    ;;
*) fail "usage: $0 [install|remove]" ;;
esac
