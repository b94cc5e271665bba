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

case ${1:-} in
'' | runtime | example | isolation | network | volumes | encryption | docker | boot) ;;
package) VM=1 exec scripts/package-test.sh ;;
*) sed -n '2,/^cd/s/^# \{0,1\}//p' scripts/vm.sh >&2 && exit 2 ;;
esac
need qemu-system-x86_64 qemu-system-x86 cpio cpio busybox busybox-static nft nftables ip iproute2 curl curl \
    apparmor_parser apparmor mke2fs e2fsprogs iptables iptables
[ "$(uname -m)" = x86_64 ] || fail "the virtual machine tests require an x86_64 host"
dir=$PWD/target/vm
packages=$dir/packages
mkdir -p "$dir"

# Unpack the kernel, the file servers and Docker without installing them, which would start daemons.
if ! ls "$packages"/boot/vmlinuz-* >/dev/null 2>&1; then
    say "fetching a kernel"
    fetch() {
        as_root apt-get install -y -q --no-install-recommends --download-only -o "Dir::Cache::archives=$dir/deb" \
            linux-image-cloud-amd64 nfs-kernel-server samba docker.io >"$dir/log" 2>&1
    }
    rm -rf "$dir/deb" "$packages"
    mkdir -p "$dir/deb/partial" "$packages"
    # The package lists may be missing or stale.
    fetch || { as_root apt-get update -q >/dev/null && fetch; } || { cat "$dir/log" >&2; fail "cannot download the packages for the virtual machine"; }
    for package in "$dir"/deb/*.deb; do dpkg -x "$package" "$packages"; done
fi
kernel=$(ls "$packages"/boot/vmlinuz-* | tail -1)
version=${kernel##*/vmlinuz-}

# Prints the path of a test executable. --workspace selects the same features as `make test`, which
# avoids a rebuild.
tests() {
    cargo test -q --workspace --test "$1" --no-run
    cargo test --workspace --test "$1" --no-run --message-format=json 2>/dev/null |
        sed -n "s/.*\"executable\":\"\([^\"]*\/$1-[^\"]*\)\".*/\1/p" | tail -1
}

# put PROGRAM DESTINATION: copies a binary and its shared libraries into the image.
put() {
    cp -L "$1" "$root$2"
    { LD_LIBRARY_PATH=$(printf "$packages%s:" /{usr/,}lib/x86_64-linux-gnu{,/samba}) ldd "$1" 2>/dev/null || true; } |
        sed -n 's|^[^/]*\(/[^ ]*\).*|\1|p' | while read -r library; do
        mkdir -p "$root$(dirname "${library#"$packages"}")"
        cp -Ln "$library" "$root${library#"$packages"}" 2>/dev/null || true
    done
}

# ask_docker TEST_BINARY FILTER...: records Docker's results on the host for the cases that do not
# depend on cgroups. That takes two minutes instead of an hour under emulation. Without Docker on
# the host, all cases run in the virtual machine.
ask_docker() {
    rm -f "$answers"
    if [ "${*:2}" = cgroups ] || ! command -v dockerd >/dev/null; then return; fi
    say "recording Docker's results on the host"
    as_root env SHOAL_DOCKER_ANSWERS="$answers" SHOAL_DOCKER_CASES="${*:2}" "$1" docker::cli_matches ||
        say "the comparison with Docker already fails on the host, possibly because of a timeout"
}

# Builds a busybox system that contains the tests and their dependencies.
pack_tests() {
    local containers agents network directory program found answers=$dir/answers.json
    local profile=${SHOAL_PROFILE:-debug} optimised=()
    [ "$profile" = debug ] || optimised=(--release)
    need_to_build
    say "building"
    cargo build -q "${optimised[@]}" -p shoal-agent -p shoal-ctl
    containers=$(tests containers)
    agents=$(tests agents)
    network=$(tests host)
    mkdir -p target/test-images
    # Replace the archive atomically, because tests on the host may be reading it.
    examples/hello/image.sh >"$dir/hello.tar" && mv "$dir/hello.tar" target/test-images/
    if [ "${1:-}" = docker ]; then ask_docker "$agents" "${@:2}"; fi

    say "building the disk image"
    rm -rf "$root"
    mkdir -p "$root"/{dev,proc,sys,tmp,run,etc,var,root,tests,usr/bin,usr/lib/modules,usr/lib64} "$root$PWD/target"/{"$profile",test-images}
    for directory in bin sbin lib lib64; do ln -s "usr/${directory/sbin/bin}" "$root/$directory"; done
    ln -s bin "$root/usr/sbin"
    for program in busybox nft ip curl apparmor_parser bash exportfs rpc.mountd smbd smbpasswd \
        docker dockerd docker-init docker-proxy containerd containerd-shim-runc-v2 runc iptables ip6tables; do
        found=$(ls {"$packages",}{/usr,}/{s,}bin/"$program" 2>/dev/null | head -1 || true)
        [ -n "$found" ] || fail "$program not found"
        put "$found" /usr/bin/
    done
    # The comparison with Docker needs the full versions of these tools, not the busybox applets.
    for program in awk cat cut date env find grep gzip head id ln ls md5sum mkdir mkfifo mknod nsenter od printf readlink rm rmdir \
        script sed seq sleep sort stat tail tar timeout touch tr wc xargs; do
        put "$(type -P "$program")" /usr/bin/
    done
    cp -r "$(ls -d {"$packages",}/usr/lib/x86_64-linux-gnu/xtables 2>/dev/null | head -1)" "$root/usr/lib/x86_64-linux-gnu/"
    # Tests expect the binaries at their build paths.
    put "target/$profile/agent" "$PWD/target/$profile/"
    put "target/$profile/ctl" "$PWD/target/$profile/"
    ln -s "$PWD/target/$profile"/{agent,ctl} "$root/usr/bin/"
    cp target/test-images/hello.tar "$root$PWD/target/test-images/"
    put "$containers" /tests/containers
    put "$agents" /tests/agents
    put "$network" /tests/network
    cp target/test-images/hello.tar examples/hello/compose.yml "$root/tests/"
    mkdir -p "$root"/etc/apparmor{,.d} && cp -r /etc/apparmor.d/abi "$root/etc/apparmor.d/"
    # Without this file the parser prints a warning, which Docker misreads as its version.
    touch "$root/etc/apparmor/parser.conf"
    printf 'root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n' >"$root/etc/passwd"
    printf 'root:x:0:\nnogroup:x:65534:\n' >"$root/etc/group"
    printf '127.0.0.1 localhost\n' >"$root/etc/hosts"
    printf '%s\n' "$*" >"$root/tests/wanted"
    if [ -e "$answers" ]; then cp "$answers" "$root/tests/"; fi
    # Extend the test timeouts, because emulation is slow.
    cat >"$root/tests/environment" <<SETTINGS
SHOAL_REQUIRE_PRIVILEGED=1
SHOAL_TEST_TIMEOUT_FACTOR=${SHOAL_TEST_TIMEOUT_FACTOR:-8}
SHOAL_PROFILE=$profile
SHOAL_SWAPS=${SHOAL_SWAPS:-500}
SHOAL_DOCKER_ANSWERS=/tests/answers.json
SETTINGS
    install -m 755 scripts/vm-init.sh "$root/init"
}

pack_encryption() {
    local program
    need tcpdump tcpdump wg wireguard-tools
    for program in tcpdump wg; do put "$(type -P "$program")" /usr/bin/; done
}

pack_attacks() {
    local program
    need docker-registry docker-registry
    tests/attacker/build.sh "$root$PWD/target/test-images"
    mkdir -p "$root$PWD/tests" && install -D packaging/install.sh "$root$PWD/packaging/install.sh"
    for program in docker-registry mount umount install setpriv unshare; do put "$(type -P "$program")" /usr/bin/; done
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
    if [ "${1:-}" = isolation ]; then pack_attacks; fi
    if [ "${1:-}" = encryption ]; then pack_encryption; fi
fi
mkdir -p "$root/usr/lib/modules"
cp -r "$packages/lib/modules/$version" "$root/usr/lib/modules/"
find "$root/usr/lib/modules" -path '*kernel/drivers/*' ! -path '*drivers/net/*' ! -path '*virtio*' -type f -delete
busybox depmod -b "$root" "$version"
rm -f "$dir/disk"
mke2fs -q -t ext4 -d "$root" -E root_owner=0:0 "$dir/disk" 6G

# The initramfs contains only the modules needed to mount the disk.
rm -rf "$dir/first"
mkdir -p "$dir/first"/{bin,dev,proc,new,"lib/modules/$version"}
cp -L "$(command -v busybox)" "$dir/first/bin/busybox"
install -m 755 scripts/vm-init.sh "$dir/first/init"
(cd "$root/usr" && find lib/modules -name 'virtio*.ko*' -o -name 'ext4.ko*' -o -name 'jbd2.ko*' -o -name 'mbcache.ko*' -o -name 'crc*.ko*') |
    while read -r module; do install -D "$root/usr/$module" "$dir/first/$module"; done
busybox depmod -b "$dir/first" "$version"
(cd "$dir/first" && find . | cpio -o -H newc --quiet) | gzip -1 >"$dir/initrd.gz"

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
