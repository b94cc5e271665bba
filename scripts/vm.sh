#!/usr/bin/env bash
# Runs kernel-dependent tests in a small virtual machine with cgroup v2 only. Optional words filter
# tests or Docker cases by name.
#
#   scripts/vm.sh                  the cgroup-dependent runtime tests, then the example
#   scripts/vm.sh runtime WORD…    the runtime's tests
#   scripts/vm.sh example          an agent that deploys the example, and is killed and started again
#   scripts/vm.sh isolation WORD…  the escape tests and other kernel-dependent container tests
#   scripts/vm.sh network WORD…    the network engine's tests that need no iptables, including ipvlan
#   scripts/vm.sh volumes WORD…    NFS and SMB volumes
#   scripts/vm.sh encryption       two nodes with the kernel's WireGuard
#   scripts/vm.sh docker WORD…     the comparison with Docker
#   scripts/vm.sh package          the package test, on Debian with systemd
#   scripts/vm.sh boot ROOT PROGRAM    as boot.sh
# SHOAL_PROFILE=release: use release binaries. SHOAL_VM_TIMEOUT: timeout in seconds (1800).
cd "$(dirname "$0")/.."
. scripts/common.sh
. scripts/vm-disk.sh

case ${1:-} in
'' | runtime | example | isolation | network | volumes | encryption | docker | boot) ;;
package) VM=1 exec scripts/package-test.sh ;;
*) sed -n '2,/^cd/s/^# \{0,1\}//p' scripts/vm.sh >&2 && exit 2 ;;
esac
need_vm
dir=$PWD/target/vm
programs=$PWD/target/programs/root
servers=$dir/servers
kernel=$(ls "$dir"/kernel/boot/vmlinuz-* | tail -1)
version=${kernel##*/vmlinuz-}

# Prints the path of a test executable. --workspace selects the same features as `make test`, which
# avoids a rebuild.
tests() {
    cargo test -q --workspace --test "$1" --no-run
    cargo test --workspace --test "$1" --no-run --message-format=json 2>/dev/null |
        sed -n "s/.*\"executable\":\"\([^\"]*\/$1-[^\"]*\)\".*/\1/p" | tail -1
}

# Builds a busybox system that contains the tests and their dependencies.
pack_tests() {
    local containers network directory
    local profile=${SHOAL_PROFILE:-debug} optimised=()
    [ "$profile" = debug ] || optimised=(--release)
    need_to_build
    say "building"
    cargo build -q "${optimised[@]}" -p shoal-agent -p shoal-ctl
    containers=$(tests containers)
    network=$(tests host)
    mkdir -p target/test-images
    # Replace the archive atomically, because tests on the host may be reading it.
    examples/hello/image.sh >"$dir/hello.tar" && mv "$dir/hello.tar" target/test-images/

    say "building the disk image"
    rm -rf "$root"
    mkdir -p "$root"/{dev,proc,sys,tmp,run,etc,var,root,tests,usr/bin,usr/lib/modules,usr/lib64} "$root$PWD/target"/{"$profile",test-images}
    for directory in bin sbin lib lib64; do ln -s "usr/${directory/sbin/bin}" "$root/$directory"; done
    ln -s bin "$root/usr/sbin"
    put_programs busybox nft ip curl apparmor_parser bash iptables ip6tables
    # The comparison with Docker needs the full versions of these tools, not the busybox applets.
    put_programs awk cat cut date env find grep gzip head id ln ls md5sum mkdir mkfifo mknod nproc nsenter od printf readlink \
        rm rmdir script sed seq sleep sort stat tail tar timeout touch tr wc xargs
    cp -r /usr/lib/x86_64-linux-gnu/xtables "$root/usr/lib/x86_64-linux-gnu/"
    # Tests expect the binaries at their build paths.
    put "target/$profile/agent" "$PWD/target/$profile/"
    put "target/$profile/ctl" "$PWD/target/$profile/"
    ln -s "$PWD/target/$profile"/{agent,ctl} "$root/usr/bin/"
    cp target/test-images/hello.tar "$root$PWD/target/test-images/"
    put "$containers" /tests/containers
    put "$network" /tests/network
    case ${1:-} in isolation | volumes | encryption | docker) put "$(tests agents)" /tests/agents ;; esac
    # The agent copies itself at each start, which is slow under emulation.
    strip "$root$PWD/target/$profile"/{agent,ctl} "$root"/tests/{containers,network}
    cp target/test-images/hello.tar examples/hello/compose.yml "$root/tests/"
    mkdir -p "$root"/etc/apparmor{,.d} && cp -r "$programs/etc/apparmor.d/abi" "$root/etc/apparmor.d/"
    # Without this file the parser prints a warning, which Docker misreads as its version.
    touch "$root/etc/apparmor/parser.conf"
    printf 'root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n' >"$root/etc/passwd"
    printf 'root:x:0:\nnogroup:x:65534:\n' >"$root/etc/group"
    printf '127.0.0.1 localhost\n' >"$root/etc/hosts"
    printf '%s\n' "$*" >"$root/tests/wanted"
    # Extend the test timeouts, because emulation is slow.
    cat >"$root/tests/environment" <<SETTINGS
SHOAL_REQUIRE_PRIVILEGED=1
SHOAL_TEST_TIMEOUT_FACTOR=${SHOAL_TEST_TIMEOUT_FACTOR:-8}
SHOAL_PROFILE=$profile
SHOAL_SWAPS=${SHOAL_SWAPS:-500}
SETTINGS
    install -m 755 scripts/vm-init.sh "$root/init"
}

pack_encryption() {
    need tcpdump tcpdump
    put_programs tcpdump wg
}

pack_volumes() {
    [ -e "$servers" ] || unpack "$servers" nfs-kernel-server samba samba-libs samba-common-bin
    put_programs exportfs rpc.mountd smbd smbpasswd
}

pack_attacks() {
    tests/attacker/build.sh "$root$PWD/target/test-images"
    mkdir -p "$root$PWD/tests" && install -D packaging/install.sh "$root$PWD/packaging/install.sh"
    put_programs docker-registry mount umount install setpriv unshare
}

# pack_service PROGRAM: adds a systemd unit that runs PROGRAM and is not stopped on shutdown.
pack_service() {
    local units=$root/etc/systemd
    say "building the disk image"
    ln -sf usr/lib/systemd/systemd "$root/init"
    # The kernel needs modprobe to load modules on demand.
    [ -e "$root/usr/sbin/modprobe" ] || cp -L "$(command -v busybox)" "$root/usr/sbin/modprobe"
    mkdir -p "$units"/{network,system/multi-user.target.wants}
    printf '[NetDev]\nName=up0\nKind=dummy\n' >"$units/network/up0.netdev"
    printf '[Match]\nName=up0\n[Network]\nAddress=192.0.2.1/24\nGateway=192.0.2.2\n' >"$units/network/up0.network"
    # Reserve the console for the program's output.
    ln -sf /dev/null "$units/system/serial-getty@ttyS0.service"
    ln -sf /usr/lib/systemd/system/systemd-networkd.service "$units/system/multi-user.target.wants/"
    cat >"$units/system/program.service" <<UNIT
[Unit]
DefaultDependencies=no
Wants=network-online.target
After=basic.target network-online.target
[Service]
Type=oneshot
StandardOutput=file:/dev/console
ExecStart=/program
UNIT
    ln -sf ../program.service "$units/system/multi-user.target.wants/"
    cat >"$root/program" <<PROGRAM
#!/bin/sh
$1
case \$? in
0) echo "VM: result=pass" ;;
75) echo "VM: result=retry" && exit ;;
esac
systemctl start --no-block poweroff.target
PROGRAM
    chmod 755 "$root/program"
}

if [ "${1:-}" = boot ]; then
    root=$2
    pack_service "$3"
else
    root=$dir/root
    pack_tests "$@"
    case ${1:-} in
    isolation) pack_attacks ;;
    encryption) pack_encryption ;;
    volumes) pack_volumes ;;
    docker) put_programs docker{,d,-init,-proxy} containerd{,-shim-runc-v2} runc ;;
    esac
fi
mkdir -p "$root/usr/lib/modules"
cp -r "$dir/kernel/usr/lib/modules/$version" "$root/usr/lib/modules/"
find "$root/usr/lib/modules" -path '*kernel/drivers/*' ! -path '*drivers/net/*' ! -path '*virtio*' -type f -delete
busybox depmod -b "$root" "$version"
pack_disk "$root" "$version" "$(command -v busybox)" "$dir"

while
    say "booting"
    # CPU vulnerability mitigations are off: they are unnecessary here and slow under emulation.
    timeout "${SHOAL_VM_TIMEOUT:-1800}" qemu-system-x86_64 -M q35 -accel tcg,thread=multi -cpu max -smp 2 -m 3072 \
        -drive "file=$dir/disk,format=raw,if=virtio,cache=unsafe" \
        -nographic -no-reboot -nic none -kernel "$kernel" -initrd "$dir/initrd.gz" \
        -append "console=ttyS0 panic=-1 quiet cgroup_no_v1=all no_timer_check mitigations=off" </dev/null | tee "$dir/log"
    grep -q '^VM: result=retry' "$dir/log"
do :; done
rm -f "$dir/disk"
grep -q '^VM: result=pass' "$dir/log" || fail "the tests in the virtual machine failed; see $dir/log"
