#!/usr/bin/env bash
# Runs the cross-built agent and ctl in a virtual machine with another platform's kernel, glibc, nft
# and iptables. PLATFORM is arm64 (Debian 13 with 16 KB pages) or debian11 (x86-64, Linux 5.10).
#
#   scripts/platform-vm.sh PLATFORM        downloads the system into target/vm/PLATFORM
#   scripts/platform-vm.sh PLATFORM DIR    boots it and runs DIR/script; DIR also receives the disk
#
# The machine's eth0 is the device tap0 of the caller's network namespace. The script can use the
# functions of vm-init.sh, and /tests/busybox.tar as an image.
cd "$(dirname "$0")/.."
. scripts/common.sh
. scripts/vm-disk.sh

case ${1:-} in
arm64)
    release=trixie architecture=arm64 cpu=aarch64 kernel=linux-image-arm64-16k
    qemu=qemu-system-arm machine=(-M virt -cpu neoverse-n1) console=ttyAMA0
    ;;
debian11)
    release=bullseye architecture=amd64 cpu=x86_64 kernel=linux-image-cloud-amd64
    qemu=qemu-system-x86 machine=(-M q35) console=ttyS0
    ;;
*) sed -n '2,/^cd/s/^# \{0,1\}//p' scripts/platform-vm.sh >&2 && exit 2 ;;
esac
system=$PWD/target/vm/$1

# Unpacks the packages without running their scripts, which would need emulation.
download() {
    local work=$system.new mirror package modules
    local root=$work/root
    local apt=(-q -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State=$work"
        -o Dir::State::status=/dev/null -o "Dir::Cache=$work" -o APT::Sandbox::User=root
        -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture")
    say "downloading Debian $release for $architecture"
    rm -rf "$work"
    mkdir -p "$work"/{lists,archives}/partial "$root"/{dev,proc,sys,tmp,run,var,root,tests,usr/{bin,lib,lib64}}
    ln -s usr/{bin,sbin,lib,lib64} "$root" && ln -s bin "$root/usr/sbin"
    read -r mirror _ < <(debian_mirror)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $release main" >"$work/sources.list"
    apt-get "${apt[@]}" update >/dev/null
    apt-get "${apt[@]}" install -y --download-only --no-install-recommends busybox-static nftables iptables >/dev/null
    (cd "$work/archives" &&
        apt-get "${apt[@]}" download $(apt-cache "${apt[@]}" depends "$kernel" | sed -n 's/^ *Depends: //p') >/dev/null)
    for package in "$work"/archives/*.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -C "$root" -x --keep-directory-symlink --no-same-owner
    done
    for package in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$root/usr/bin/$package"; done
    modules=$(echo "$root"/usr/lib/modules/*)
    find "$modules/kernel" -type f -regextype posix-extended ! -regex \
        '.*/kernel/((net|lib|crypto|arch)/|fs/(ext4|jbd2|mbcache|overlayfs)|drivers/(virtio|block/virtio|net/(vxlan|wireguard|[^/]*$))).*' -delete
    # Decompression is slow under emulation.
    find "$modules" -name '*.ko.xz' -exec busybox unxz {} +
    busybox depmod -b "$root" "${modules##*/}"
    rm -rf "$root"/usr/{share,lib/linux-image-*}
    mv "$root" "$system"
    rm -rf "$work"
}

if [ $# = 1 ]; then
    need "qemu-system-$cpu" "$qemu" cpio cpio busybox busybox-static
    need_programs
    [ -e "$system" ] || download
    exit
fi

dir=$2 root=$2/root
binaries=target/cross/build/$cpu-unknown-linux-gnu/release-test
[ -e "$system" ] && [ -e "$binaries/agent" ] || fail "$system or $binaries is missing; run make acceptance"
cp -a "$system" "$root"
cp "$binaries"/{agent,ctl} "$root/usr/bin/"
cp "$dir/script" "$root/tests/"
echo '. /tests/script' >"$root/tests/wanted"
touch "$root/tests/environment"
echo 'root:x:0:0:root:/root:/bin/sh' >"$root/etc/passwd"
echo 'root:x:0:' >"$root/etc/group"
install -m 755 scripts/vm-init.sh "$root/init"
tar -C "$system/usr" -cf "$root/tests/busybox.tar" bin/busybox
pack_disk "$root" "$(ls "$system/usr/lib/modules")" "$system/usr/bin/busybox" "$dir"
rm -rf "$root"
# With -icount, the guest's clock counts instructions, so a busy host causes no timeouts in it.
exec "qemu-system-$cpu" "${machine[@]}" -icount shift=1,sleep=on -m 1536 -nographic -no-reboot \
    -drive "file=$dir/disk,format=raw,if=virtio,cache=unsafe" \
    -netdev tap,id=lan,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile= \
    -kernel "$system"/boot/vmlinuz-* -initrd "$dir/initrd.gz" \
    -append "console=$console panic=-1 quiet no_timer_check mitigations=off cryptomgr.notests" </dev/null
