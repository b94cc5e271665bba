# Builds the disk of a virtual machine. Source this file after common.sh. The caller sets `root` to
# the image, and `programs` and `servers` to directories with unpacked packages.

# put PROGRAM DESTINATION: copies a binary and its shared libraries into the image.
put() {
    local library place
    cp -L "$1" "$root$2"
    { LD_LIBRARY_PATH=$(library_path "$programs"):$(library_path "$servers"):$(library_path "$servers")/samba ldd "$1" 2>/dev/null || true; } |
        sed -n 's|^[^/]*\(/[^ ]*\).*|\1|p' | while read -r library; do
        place=${library#"$programs"} && place=$root${place#"$servers"}
        [ -e "$place" ] || install -D "$library" "$place"
    done
}

# put_programs NAME...: copies unpacked or installed programs into the image.
put_programs() {
    local program found
    for program; do
        for found in {"$programs","$servers",}{/usr,}/{s,}bin/"$program" ""; do [ ! -e "$found" ] || break; done
        [ -n "$found" ] || fail "$program not found"
        put "$found" /usr/bin/
    done
}

# pack_disk ROOT KERNEL_VERSION BUSYBOX DIR: writes ROOT to DIR/disk, and an initramfs that starts
# its /init to DIR/initrd.gz.
pack_disk() {
    local root=$1 version=$2 dir=$4 programs=$PWD/target/programs/root module
    rm -f "$dir/disk"
    LD_LIBRARY_PATH=$(library_path "$programs") MKE2FS_CONFIG=$programs/etc/mke2fs.conf \
        "$programs/usr/sbin/mke2fs" -q -t ext4 -d "$root" -E root_owner=0:0 "$dir/disk" 6G

    # The initramfs contains only the modules needed to mount the disk.
    rm -rf "$dir/first"
    mkdir -p "$dir/first"/{bin,dev,proc,new,"lib/modules/$version"}
    cp -L "$3" "$dir/first/bin/busybox"
    install -m 755 scripts/vm-init.sh "$dir/first/init"
    (cd "$root/usr" && find lib/modules -name 'virtio*.ko*' -o -name 'ext4.ko*' -o -name 'jbd2.ko*' -o -name 'mbcache.ko*' -o -name 'crc*.ko*') |
        while read -r module; do install -D "$root/usr/$module" "$dir/first/$module"; done
    busybox depmod -b "$dir/first" "$version"
    (cd "$dir/first" && find . | cpio -o -H newc --quiet) | gzip -1 >"$dir/initrd.gz"
}
