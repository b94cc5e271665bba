#!/usr/bin/env bash
# Builds target/package/shoal_VERSION_ARCH.deb, and shoal-VERSION-ARCH.tar.gz with an install.sh for
# hosts without apt. VERSION: overrides the version. PROFILE=dev: packages the development binaries,
# for tests. BUILT: see stage.sh. OUT: the output directory.
cd "$(dirname "$0")/.."
. scripts/common.sh

need dpkg-deb dpkg
version=${VERSION:-$(shoal_version)}
machine=$(uname -m)
arch=$(dpkg --print-architecture)
out=${OUT:-target/package}
work=$out/work
rm -rf "$work"
mkdir -p "$work"

say "staging the package"
PREFIX=/usr UNITS=/usr/lib/systemd/system scripts/stage.sh "$work/deb"
deb=$work/deb
# Follow Debian's directory conventions.
mv "$deb/usr/share/zsh/site-functions" "$deb/usr/share/zsh/vendor-completions"
mkdir -p "$deb/etc/shoal/certs.d" "$deb/DEBIAN"
mv "$deb"/usr/share/doc/shoal/{LICENSE,copyright}
gzip -9 -n -c CHANGELOG.md >"$deb/usr/share/doc/shoal/changelog.gz"
install -m 755 packaging/debian/{postinst,prerm,postrm} "$deb/DEBIAN"
echo /etc/shoal/agent.toml >"$deb/DEBIAN/conffiles"
# The newest glibc symbol version in the binaries is the minimum required version.
libc=$(grep -aoh 'GLIBC_2\.[0-9]*' "$deb"/usr/bin/* | sort -V | tail -1)
cat >"$deb/DEBIAN/control" <<CONTROL
Package: shoal
Version: $version
Architecture: $arch
Maintainer: the Shoal developers <shoal@localhost>
Section: admin
Priority: optional
Installed-Size: $(du -sk --exclude=DEBIAN "$deb" | cut -f1)
Depends: libc6 (>= ${libc#GLIBC_}), libgcc-s1, nftables | iptables
Recommends: restic
Suggests: wireguard-go
Description: runs containers on one host or many
 Replaces Docker Engine, Swarm and Compose: "agent" is the daemon of each node, with its own container
 runtime, images and network; "ctl" deploys compose files and manages the cluster.
CONTROL
package=$out/shoal_${version}_$arch.deb
# Use slow, strong compression only for release packages.
pack=(dpkg-deb --root-owner-group)
[ "${PROFILE:-release}" = release ] || pack+=(-Zgzip -z1)
"${pack[@]}" --build "$deb" "$package" >/dev/null
say "$package"
[ "${PROFILE:-release}" = release ] || exit 0

say "packing the archive"
name=shoal-$version-$machine
scripts/stage.sh "$work/$name/files"
cp packaging/install.sh "$work/$name/"
tar -C "$work" --owner=0 --group=0 -czf "$out/$name.tar.gz" "$name"
rm -rf "$work"
say "$out/$name.tar.gz"
