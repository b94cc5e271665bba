#!/usr/bin/env bash
# mirror-vm.sh BINARIES DIR: writes the kernel, the disks and the images for the virtual
# machines of tests/tests/mirror/drbd to DIR. BINARIES contains agent and ctl. Run it as root.
# Without arguments, it only downloads what it needs.
cd "$(dirname "$0")/.."
. scripts/common.sh
. scripts/vm-disk.sh

programs=$PWD/target/programs/root
servers=$PWD/target/vm/mirror-programs
sources=tests/tests/mirror/drbd
umask 022
need_vm
need tcpdump tcpdump restic restic /usr/share/doc/wireguard-go wireguard-go dmsetup dmsetup cc gcc
[ -e "$servers/usr/bin/sqlite3" ] ||
    unpack "$servers" drbd-utils kmod sqlite3 $(apt-cache depends postgresql | sed -n 's/^ *Depends: //p')
[ -e target/test-images/postgres.tar ] || examples/images/pack.sh target/test-images postgres
[ $# != 0 ] || exit 0
binaries=$1 dir=$2
root=$dir/root
kernel=$(ls "$PWD"/target/vm/kernel/boot/vmlinuz-* | tail -1)
version=${kernel##*/vmlinuz-}

# Adds SQLite, pgbench and an initialized database to the PostgreSQL image: emulated, initdb is slow.
pack_database() {
    local root=$dir/database
    mkdir "$root"
    tar -C "$root" -xf target/test-images/postgres.tar
    put_programs sqlite3
    put "$servers"/usr/lib/postgresql/*/bin/pgbench /usr/bin/
    install -m 666 /dev/null "$root/dev/null"
    chroot --userspec 998:998 "$root" initdb -D /tmp/data --no-locale --auth trust --wal-segsize 1 --no-sync >/dev/null
    echo 'host all all all trust' >>"$root/tmp/data/pg_hba.conf"
    cat >>"$root/tmp/data/postgresql.conf" <<SETTINGS
shared_buffers = 32MB
max_wal_size = 16MB
autovacuum = off
jit = off
recovery_init_sync_method = syncfs
SETTINGS
    mv "$root/tmp/data" "$root/var/lib/postgresql/"
    rm -r "$root/dev/null" "$root"/usr/share/postgresql/*/extension
    tar -C "$root" --numeric-owner -cf "$dir/database.tar" .
}

pack_ledger() {
    cc -O2 -Wall -static -s -o "$dir/ledger" "$sources/ledger.c"
    tar -C "$dir" -cf "$dir/ledger.tar" ledger
}

pack_system() {
    local directory program
    mkdir -p "$root"/{dev,proc,sys,tmp,run,etc,root,var/lib/{drbd,shoal},usr/{bin,lib/{drbd,modules},lib64}}
    for directory in bin sbin lib lib64; do ln -s "usr/${directory/sbin/bin}" "$root/$directory"; done
    ln -s bin "$root/usr/sbin"
    ln -s ../run ../run/lock "$root/var/"
    put_programs busybox dash nft iptables ip6tables ip ss wg kmod drbdsetup drbdmeta losetup fallocate fstrim \
        mount umount mkfs.ext4 mke2fs resize2fs e2fsck dumpe2fs debugfs filefrag dmsetup restic dd bash ldd
    put "$servers/usr/lib/drbd/drbdsetup-84" /usr/lib/drbd/
    put "$binaries/agent" /usr/bin/
    put "$binaries/ctl" /usr/bin/
    for program in modprobe modinfo depmod; do ln -s kmod "$root/usr/bin/$program"; done
    ln -s dash "$root/usr/bin/sh"
    chroot "$root" /bin/busybox --install -s /bin
    cp -r /usr/lib/x86_64-linux-gnu/xtables "$root/usr/lib/x86_64-linux-gnu/"
    cp "$programs/etc/mke2fs.conf" "$root/etc/"
    cp "$dir/database/etc/"{passwd,group} "$root/etc/"
    ln -s ../proc/self/mounts "$root/etc/mtab"
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    install -m 755 "$sources/init.sh" "$root/init"
    cp -r "target/vm/kernel/usr/lib/modules/$version" "$root/usr/lib/modules/"
    chroot "$root" depmod "$version"
    pack_disk "$root" "$version" "$(command -v busybox)" "$dir"
    rm -r "$root" "$dir/first"
}

pack_database
pack_ledger
pack_system
ln -s "$kernel" "$dir/kernel"
for disk in volumes data; do
    target/programs/bin/mkfs.ext4 -q -m 0 -E lazy_itable_init=0 "$dir/$disk" 6G >/dev/null
done
