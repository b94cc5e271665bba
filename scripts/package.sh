#!/usr/bin/env bash
# package.sh [deb|rpm|archive|client]...: builds packages and prints their paths. The default is the
# archive, and the .deb or .rpm if this host can build it. OUT: output directory (target/package).
# VERSION: overrides the version. See stage.sh for the other variables.
cd "$(dirname "$0")/.."
. scripts/common.sh

version=${VERSION:-$(shoal_version)}
# dpkg and rpm sort 1.0.0~rc.1 before 1.0.0.
package_version=${version//-/\~}
target=${TARGET:-$(uname -m)-unknown-linux-gnu}
machine=${target%%-*}
out=${OUT:-target/package}
umask 022
mkdir -p "$out"
work=$(mktemp -d "$(realpath "$out")/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
# Use slow, strong compression only for release packages.
compressor=xz level=6
[ "${PROFILE:-release}" = release ] || compressor=gzip level=1

stage_in_usr() { PREFIX=/usr UNITS=/usr/lib/systemd/system scripts/stage.sh "$1"; }
# The newest glibc symbol version in the binaries is the minimum required version.
required_glibc() { readelf -V "$1"/usr/bin/* | sed -n 's/.*Name: GLIBC_\(2\.[0-9]*\).*/\1/p' | sort -V | tail -1; }
hooks() { printf 'set -e\nbin=/usr/bin\n' && cat packaging/hooks.sh; }

# Each pack_* function creates $work/$name.

pack_deb() {
    local root=$work/deb arch=amd64
    [ "$machine" = x86_64 ] || arch=arm64
    name=shoal_${version}_$arch.deb
    need dpkg-deb dpkg
    stage_in_usr "$root"
    # Follow Debian's directory conventions.
    mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
    mv "$root"/usr/share/doc/shoal/{LICENSE,copyright}
    gzip -9 -n -c CHANGELOG.md >"$root/usr/share/doc/shoal/changelog.gz"
    mkdir "$root/DEBIAN"
    script() { { echo '#!/bin/sh' && hooks && echo "$2"; } >"$root/DEBIAN/$1" && chmod 755 "$root/DEBIAN/$1"; }
    script postinst 'case $1:$2 in configure:) after_install ;; configure:*) after_upgrade ;; esac'
    script prerm 'case $1 in remove) before_remove ;; esac'
    script postrm 'case $1 in remove) after_remove ;; purge) purge ;; esac'
    echo /etc/shoal/agent.toml >"$root/DEBIAN/conffiles"
    cat >"$root/DEBIAN/control" <<CONTROL
Package: shoal
Version: $package_version
Architecture: $arch
Maintainer: the Shoal developers <shoal@localhost>
Section: admin
Priority: optional
Installed-Size: $(du -sk --exclude=DEBIAN "$root" | cut -f1)
Depends: libc6 (>= $(required_glibc "$root")), nftables (>= 1.0.2) | iptables
Recommends: restic, git, openssh-client
Suggests: wireguard-go, drbd-utils
Description: runs containers on one host or many
 Replaces Docker Engine, Swarm and Compose: "agent" is the daemon of each node, with its own container
 runtime, images and network; "ctl" deploys compose files and manages the cluster.
CONTROL
    dpkg-deb --root-owner-group -Z$compressor -z$level --build "$root" "$work/$name" >/dev/null
}

pack_rpm() {
    local root=$work/rpm
    name=shoal-$version-1.$machine.rpm
    need rpmbuild rpm
    stage_in_usr "$root"
    mv "$root"/usr/share/{doc,licenses}
    hooks | sed 's/%/%%/g' >"$work/hooks"
    # List files, so that the package does not own the system's directories.
    find "$root/usr" -type d -name shoal -prune -o ! -type d -printf '/usr/%P\n' >"$work/list"
    rpmbuild -bb --quiet --target "$machine-linux" -D "_topdir $work/top" -D "_dbpath $work/db" \
        -D "_rpmdir $work" -D "_rpmfilename $name" -D "_buildhost localhost" \
        -D "_binary_payload w$level.${compressor%ip}dio" \
        -D "shoal_version $package_version" -D "shoal_glibc $(required_glibc "$root")" \
        -D "shoal_files $root" -D "shoal_hooks $work/hooks" -D "shoal_list $work/list" packaging/shoal.spec >/dev/null
}

pack_directory() {
    name=$1.tar.gz
    tar -C "$work" --owner=0 --group=0 --sort=name -c "$1" | gzip -n -$level >"$work/$name"
}

pack_archive() {
    local dir=shoal-$version-$machine
    scripts/stage.sh "$work/$dir/files"
    cp packaging/{install,hooks}.sh "$work/$dir"
    pack_directory "$dir"
}

pack_client() {
    local dir=shoal-ctl-$version-linux-$machine
    [[ $target != *-darwin ]] || dir=${dir/-linux-/-macos-}
    PREFIX=/ scripts/stage.sh "$work/$dir" client
    pack_directory "$dir"
}

if [ $# = 0 ]; then
    set -- archive
    ! command -v dpkg-deb >/dev/null || set -- "$@" deb
    ! command -v rpmbuild >/dev/null || set -- "$@" rpm
fi
for format; do
    case $format in
    deb | rpm | archive | client) "pack_$format" >&2 ;;
    *) fail "unknown format $format; valid values: deb, rpm, archive, client" ;;
    esac
    mv "$work/$name" "$out"
    echo "$out/$name"
done
