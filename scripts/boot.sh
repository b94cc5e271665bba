#!/usr/bin/env bash
# boot.sh ROOT [PROGRAM]: boots systemd on ROOT in new namespaces, runs PROGRAM inside, and cleans
# up. If PROGRAM reboots the system, it must exit with 75 and runs again after the next boot.
# Without PROGRAM, the system runs until it powers off, and ROOT.pid holds the PID of its systemd.
# PREPARE: a command that runs in ROOT and the new namespaces before each boot, and creates the
# network interfaces. UNIFIED=1: mount only cgroup v2, even if the controllers are bound to v1.
set -euo pipefail
root=$1 program=${2:-}
group=shoal-boot-$$
hierarchies=$(for top in /sys/fs/cgroup /sys/fs/cgroup/*; do [ ! -e "$top/cgroup.procs" ] || echo "$top"; done)
if [ -n "${UNIFIED:-}" ] || [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    hierarchies=$(findmnt -nf -t cgroup2 -o TARGET) || { echo "error: cgroup v2 is not mounted" >&2; exit 1; }
fi

# Create a dedicated cgroup, which becomes the root of the cgroup namespace.
for top in $hierarchies; do
    mkdir "$top/$group"
    if [ -e "$top/cpuset.mems" ] && ! [ -e "$top/cgroup.controllers" ]; then
        for file in cpuset.cpus cpuset.mems; do cat "$top/$file" >"$top/$group/$file"; done
    fi
done

begin() {
    set -eu
    mount --bind "$1" "$1"
    cd "$1"
    mount -t proc proc proc
    mount -t sysfs -o ro sysfs sys
    if [ -n "${UNIFIED:-}" ]; then
        mount -t cgroup2 cgroup2 sys/fs/cgroup
    else
        # Mount each hierarchy again, so that it is rooted at that cgroup.
        awk '$5 ~ "^/sys/fs/cgroup" { print $5, $(NF - 2), $NF }' /proc/self/mountinfo | while read -r place kind options; do
            mkdir -p ".$place"
            mount -t "$kind" -o "$options" "$kind" ".$place"
        done
    fi
    for directory in run tmp dev; do mount -t tmpfs -o mode=755 tmpfs $directory; done
    for device in null zero full random urandom tty; do
        touch dev/$device
        mount --bind /dev/$device dev/$device
    done
    mkdir dev/pts dev/shm
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    # Only the network's sysctls belong to the new namespaces. The others would change this machine.
    mount --bind -o ro proc/sys proc/sys
    mount --bind /proc/sys/net proc/sys/net
    cat /proc/sys/kernel/random/uuid >dev/.boot_id
    mount --bind dev/.boot_id proc/sys/kernel/random/boot_id
    ip link set lo up
    if [ -n "${PREPARE:-}" ]; then
        $PREPARE
    else
        ip link add up0 type veth peer name outside
        ip addr add 192.0.2.1/24 dev up0
        ip link set up0 up
        ip link set outside up
        ip route add default via 192.0.2.2
    fi
    pivot_root . mnt
    umount -l mnt
    mount --make-rshared /
    exec env -i container=test PATH=/usr/sbin:/usr/bin:/sbin:/bin \
        setpriv --bounding-set=-sys_module,-sys_time /lib/systemd/systemd --show-status=0 </dev/null
}
first() { cat /proc/$parent/task/$parent/children 2>/dev/null || true; }
inside() { nsenter -t $(first) -a env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }
start() {
    (
        for top in $hierarchies; do echo $BASHPID >"$top/$group/cgroup.procs"; done
        exec unshare --mount --pid --fork --kill-child --net --uts --ipc --cgroup \
            bash -c "$(declare -f begin); begin \"\$1\"" begin "$root"
    ) &
    parent=$!
}
is_started() { [ "$(cat /proc/$(first | tr -d ' ')/comm 2>/dev/null)" = systemd ]; }
is_booted() { [[ $(inside systemctl is-system-running 2>/dev/null) =~ running|degraded ]]; }
# await COMMAND: polls until COMMAND succeeds.
await() {
    for _ in $(seq 300); do
        if "$1"; then break; fi
        kill -0 $parent 2>/dev/null || { echo "error: the system failed to boot" >&2; exit 1; }
        sleep 0.1
    done
}
# Removes the cgroups. Arguments are passed to find.
clean() {
    for top in $hierarchies; do
        find "$top/$group" "$@" -depth -type d -exec rmdir {} \; 2>/dev/null || true
    done
}
end() {
    local systemd
    systemd=$(first)
    kill -9 $parent 2>/dev/null || true
    wait $parent 2>/dev/null || true
    while [ -n "$systemd" ] && kill -0 $systemd 2>/dev/null; do sleep 0.05; done
    clean
    rm -f "$root.pid"
}
trap end EXIT
while :; do
    start
    code=0
    await is_started
    if [ -n "$program" ]; then
        await is_booted
        inside "$program" || code=$?
        [ $code = 75 ] || exit $code
        { wait $parent; } 2>/dev/null || true
    else
        first >"$root.pid"
        { wait $parent; } 2>/dev/null || code=$?
        # The kernel reports the reboot of a PID namespace as SIGHUP; see reboot(2).
        [ $code = 129 ] || exit 0
    fi
    clean -mindepth 1
done
