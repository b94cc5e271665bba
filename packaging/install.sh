#!/bin/sh
# Installs or upgrades Shoal from this script's directory. Containers keep running and the
# configuration is kept. "install.sh remove" uninstalls it. DESTDIR: alternative root directory.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
root=${DESTDIR:-}
fail() { echo "error: $*" >&2; exit 1; }
[ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "this needs root: sudo $0 $*"
umask 022
files() { (cd "$here/files" && find . -type f | cut -c3-); }
bin=/$(dirname "$(files | grep 'bin/agent$')")
# hook NAME: calls a function of hooks.sh, unless the files are for another root.
hook() { if [ -z "$root" ]; then . "$here/hooks.sh" && "$1"; fi; }

case ${1:-install} in
install)
    if [ -e "$bin/agent" ]; then after=after_upgrade; else after=after_install; fi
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
    hook $after
    echo "installed in $root$bin"
    ;;
remove)
    [ -e "$root$bin/agent" ] || { echo "Shoal is not installed in $root$bin"; exit; }
    hook before_remove
    files | grep -v '^etc/shoal/' | while read -r file; do rm -f "$root/$file"; done
    hook after_remove
    echo "removed; /etc/shoal and /var/lib/shoal were kept"
    ;;
*) fail "usage: $0 [install|remove]" ;;
esac
