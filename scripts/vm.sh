#!/usr/bin/env bash
# Runs what depends on the kernel in a small virtual machine that has cgroup v2 alone. After the name of a part may follow
# words: of the names of tests, or of Docker's cases.
#
#   scripts/vm.sh                  of the first part what depends on cgroups, and the second
#   scripts/vm.sh runtime WORD…    the runtime's tests
#   scripts/vm.sh example          an agent that deploys the example, and is killed and started again
#   scripts/vm.sh isolation WORD…  the known escapes, and what else of a container is the kernel's, through an agent
#   scripts/vm.sh volumes WORD…    volumes on servers of NFS and SMB
#   scripts/vm.sh docker WORD…     the comparison with Docker
#   scripts/vm.sh package          the package's test, on a Debian that systemd runs
#   scripts/vm.sh boot ROOT PROGRAM    as boot.sh
# SHOAL_PROFILE=release: with optimised programs. SHOAL_VM_TIMEOUT: seconds that it may take (1800).
cd "$(dirname "$0")/.."
. scripts/common.sh

case ${1:-} in
'' | runtime | example | isolation | volumes | docker | boot) ;;
package) VM=1 exec scripts/package-test.sh ;;
*) sed -n '2,/^cd/s/^# \{0,1\}//p' scripts/vm.sh >&2 && exit 2 ;;
esac
need qemu-system-x86_64 qemu-system-x86 cpio cpio busybox busybox-static nft nftables ip iproute2 curl curl \
    apparmor_parser apparmor mke2fs e2fsprogs iptables iptables
[ "$(uname -m)" = x86_64 ] || fail "the machine that is emulated is an x86_64; this host is not"
dir=$PWD/target/vm
packages=$dir/packages
mkdir -p "$dir"

# A kernel of Debian's, its servers, and Docker: unpacked here with what they need, and not installed, which would start them.
if ! ls "$packages"/boot/vmlinuz-* >/dev/null 2>&1; then
    say "fetching a kernel"
    fetch() {
        as_root apt-get install -y -q --no-install-recommends --download-only -o "Dir::Cache::archives=$dir/deb" \
            linux-image-cloud-amd64 nfs-kernel-server samba docker.io >"$dir/log" 2>&1
    }
    rm -rf "$dir/deb" "$packages"
    mkdir -p "$dir/deb/partial" "$packages"
    # The lists may be missing, or older than what can be had.
    fetch || { as_root apt-get update -q >/dev/null && fetch; } || { cat "$dir/log" >&2; fail "there are no packages for it"; }
    for package in "$dir"/deb/*.deb; do dpkg -x "$package" "$packages"; done
fi
kernel=$(ls "$packages"/boot/vmlinuz-* | tail -1)
version=${kernel##*/vmlinuz-}

# The program of the tests of this name, as `make test` has built it: a package alone has other features.
tests() {
    cargo test -q --workspace --test "$1" --no-run
    cargo test --workspace --test "$1" --no-run --message-format=json 2>/dev/null |
        sed -n "s/.*\"executable\":\"\([^\"]*\/$1-[^\"]*\)\".*/\1/p" | tail -1
}

# put PROGRAM PLACE: with the libraries that it is linked with.
put() {
    cp -L "$1" "$root$2"
    { LD_LIBRARY_PATH=$(printf "$packages%s:" /{usr/,}lib/x86_64-linux-gnu{,/samba}) ldd "$1" 2>/dev/null || true; } |
        sed -n 's|^[^/]*\(/[^ ]*\).*|\1|p' | while read -r library; do
        mkdir -p "$root$(dirname "${library#"$packages"}")"
        cp -Ln "$library" "$root${library#"$packages"}" 2>/dev/null || true
    done
}

# ask_docker AGENTS WORD…: what has nothing to do with cgroups a Docker on this host answers in two minutes, and an
# emulated one in an hour. Without one here it is asked there.
ask_docker() {
    rm -f "$answers"
    if [ "${*:2}" = cgroups ] || ! command -v dockerd >/dev/null; then return; fi
    say "asking Docker on this host"
    as_root env SHOAL_DOCKER_ANSWERS="$answers" SHOAL_DOCKER_CASES="${*:2}" "$1" docker::fingers ||
        say "something differs from Docker here already, or a busy host was too slow for it"
}

# A system of busybox, with what the tests need.
pack_tests() {
    local containers agents network folder program found answers=$dir/answers.json
    local profile=${SHOAL_PROFILE:-debug} optimised=()
    [ "$profile" = debug ] || optimised=(--release)
    need_to_build
    say "building"
    cargo build -q "${optimised[@]}" -p shoal-agent -p shoal-ctl
    containers=$(tests containers)
    agents=$(tests agents)
    network=$(tests host)
    mkdir -p target/test-images
    # Tests on the host may be reading it.
    examples/hello/image.sh >"$dir/hello.tar" && mv "$dir/hello.tar" target/test-images/
    if [ "${1:-}" = docker ]; then ask_docker "$agents" "${@:2}"; fi

    say "packing the machine's disk"
    rm -rf "$root"
    mkdir -p "$root"/{dev,proc,sys,tmp,run,etc,var,root,tests,usr/bin,usr/lib/modules,usr/lib64} "$root$PWD/target"/{"$profile",test-images}
    for folder in bin sbin lib lib64; do ln -s "usr/${folder/sbin/bin}" "$root/$folder"; done
    ln -s bin "$root/usr/sbin"
    for program in busybox nft ip curl apparmor_parser bash exportfs rpc.mountd smbd smbpasswd \
        docker dockerd docker-init docker-proxy containerd containerd-shim-runc-v2 runc iptables ip6tables; do
        found=$(ls {"$packages",}{/usr,}/{s,}bin/"$program" 2>/dev/null | head -1 || true)
        [ -n "$found" ] || fail "there is no $program"
        put "$found" /usr/bin/
    done
    # The cases of the comparison with Docker are written for these, and not for busybox's.
    for program in awk cat cut date env find grep gzip head id ln ls md5sum mkdir mkfifo mknod nsenter od printf readlink rm rmdir \
        script sed seq sleep sort stat tail tar timeout touch tr wc xargs; do
        put "$(type -P "$program")" /usr/bin/
    done
    cp -r "$(ls -d {"$packages",}/usr/lib/x86_64-linux-gnu/xtables 2>/dev/null | head -1)" "$root/usr/lib/x86_64-linux-gnu/"
    # Tests look for them here.
    put "target/$profile/agent" "$PWD/target/$profile/"
    put "target/$profile/ctl" "$PWD/target/$profile/"
    ln -s "$PWD/target/$profile"/{agent,ctl} "$root/usr/bin/"
    cp target/test-images/hello.tar "$root$PWD/target/test-images/"
    put "$containers" /tests/containers
    put "$agents" /tests/agents
    put "$network" /tests/network
    cp target/test-images/hello.tar examples/hello/compose.yml "$root/tests/"
    mkdir -p "$root"/etc/apparmor{,.d} && cp -r /etc/apparmor.d/abi "$root/etc/apparmor.d/"
    # The parser says that it is missing, which Docker takes for its version.
    touch "$root/etc/apparmor/parser.conf"
    printf 'root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n' >"$root/etc/passwd"
    printf 'root:x:0:\nnogroup:x:65534:\n' >"$root/etc/group"
    printf '127.0.0.1 localhost\n' >"$root/etc/hosts"
    printf '%s\n' "$*" >"$root/tests/wanted"
    if [ -e "$answers" ]; then cp "$answers" "$root/tests/"; fi
    # An emulated machine is slow, and slower where others are busy.
    cat >"$root/tests/environment" <<SETTINGS
SHOAL_REQUIRE_PRIVILEGED=1
SHOAL_TEST_PATIENCE=${SHOAL_TEST_PATIENCE:-8}
SHOAL_PROFILE=$profile
SHOAL_SWAPS=${SHOAL_SWAPS:-500}
SHOAL_DOCKER_ANSWERS=/tests/answers.json
SETTINGS
    install -m 755 scripts/vm-init.sh "$root/init"
}

pack_attacks() {
    local program
    need docker-registry docker-registry
    tests/attacker/build.sh "$root$PWD/target/test-images"
    mkdir -p "$root$PWD/tests" && install -D packaging/install.sh "$root$PWD/packaging/install.sh"
    put "$(tests isolation)" /tests/isolation
    for program in docker-registry mount umount install setpriv unshare; do put "$(type -P "$program")" /usr/bin/; done
}

# PROGRAM: has the systemd of a Debian run it, as a service that does not end with the others when the system goes down.
pack_service() {
    local units=$root/etc/systemd
    say "packing the machine's disk"
    ln -sf usr/lib/systemd/systemd "$root/init"
    # The kernel asks for its modules with it.
    [ -e "$root/usr/sbin/modprobe" ] || cp -L "$(command -v busybox)" "$root/usr/sbin/modprobe"
    mkdir -p "$units"/{network,system/multi-user.target.wants}
    printf '[NetDev]\nName=up0\nKind=dummy\n' >"$units/network/up0.netdev"
    printf '[Match]\nName=up0\n[Network]\nAddress=192.0.2.1/24\nGateway=192.0.2.2\n' >"$units/network/up0.network"
    # The console is the program's alone.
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
fi
mkdir -p "$root/usr/lib/modules"
cp -r "$packages/lib/modules/$version" "$root/usr/lib/modules/"
find "$root/usr/lib/modules" -path '*kernel/drivers/*' ! -path '*drivers/net/*' ! -path '*virtio*' -type f -delete
busybox depmod -b "$root" "$version"
rm -f "$dir/disk"
mke2fs -q -t ext4 -d "$root" -E root_owner=0:0 "$dir/disk" 6G

# The first root has what the disk needs.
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
    # Nobody attacks it by way of the processor, and what would be done against that is emulated too.
    timeout "${SHOAL_VM_TIMEOUT:-1800}" qemu-system-x86_64 -M q35 -accel tcg,thread=multi -cpu max -smp 2 -m 3072 \
        -drive "file=$dir/disk,format=raw,if=virtio,cache=unsafe" \
        -nographic -no-reboot -nic none -kernel "$kernel" -initrd "$dir/initrd.gz" \
        -append "console=ttyS0 panic=-1 quiet cgroup_no_v1=all no_timer_check mitigations=off" </dev/null | tee "$dir/log"
    grep -q '^VM: result=retry' "$dir/log"
do :; done
rm -f "$dir/disk"
grep -q '^VM: result=pass' "$dir/log" || fail "it did not pass; see $dir/log"
