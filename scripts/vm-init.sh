#!/bin/busybox sh
# The init process of the virtual machine that vm.sh starts.
export PATH=/bin
if [ ! -d /tests ]; then
    /bin/busybox --install -s /bin
    mount -t proc proc /proc
    mount -t devtmpfs dev /dev
    for module in virtio_pci virtio_blk crc32c_generic ext4; do modprobe -q $module; done
    mount -t ext4 /dev/vda /new || poweroff -f
    exec switch_root /new /init
fi
/bin/busybox --install -s /bin 2>/dev/null
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t securityfs security /sys/kernel/security
mount -t devtmpfs dev /dev
mkdir -p /dev/pts /dev/shm
ln -s /proc/self/fd /dev/fd
mount -t devpts devpts /dev/pts
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs tmpfs /run
# The disk may have been built by a non-root user, but the agent requires root-owned parent
# directories.
chown 0:0 /tmp /var
mount -t cgroup2 cgroup2 /sys/fs/cgroup
ip link set lo up
hostname vm
say() { echo "VM: $*"; }
stop() { say "$*"; sync; poweroff -f; sleep 60; }

say "kernel $(uname -r), cgroups: $(grep -c cgroup2 /proc/mounts) v2, $(grep -c ' cgroup ' /proc/mounts) v1"
set -a
. /tests/environment
set +a

runtime() {
    mount -t tmpfs tmpfs /tmp
    # Skip tests that need ID-mapped mounts on tmpfs (Linux 6.3), strace or perl. They run on the
    # host.
    /tests/containers --skip user_namespace --skip every_failing_step --skip keyrings:: "$@" || stop "the runtime's tests failed"
    umount /tmp
}

start() {
    agent --log warn >>/tmp/agent.log 2>&1 &
    agent=$!
    for i in $(seq 300); do ctl info >/dev/null 2>&1 && return; sleep 0.2; done
    cat /tmp/agent.log
    stop "the agent is not responding"
}

example() {
    ip link add up0 type dummy && ip addr add 192.0.2.1/24 dev up0 && ip link set up0 up &&
        ip route add default via 192.0.2.2
    start
    ctl info | grep -i cgroups
    ctl image import /tests/hello.tar shoal-hello --cmd '["/hello","web"]' || stop "import failed"
    ctl stack deploy -f /tests/compose.yml hello --timeout 120s 2>&1 | cat
    [ "$(ctl stack ps -q -f state=running hello | grep -c .)" = 4 ] || { cat /tmp/agent.log; stop "deploy failed"; }
    curl -fsS -m 20 http://127.0.0.1:8080/whoami || { cat /tmp/agent.log; stop "no HTTP response"; }
    kill -9 $agent
    wait $agent
    start
    ctl stack ps hello
    [ "$(ctl stack ps -q -f state=running hello | grep -c .)" = 4 ] || stop "some tasks are not running after the agent restart"
    curl -fsS -m 20 http://127.0.0.1:8080/whoami || stop "no HTTP response after a restart"
    ctl stack rm hello || stop "rm failed"
    kill $agent
    wait $agent
    [ -z "$(ls -d /sys/fs/cgroup/shoal 2>/dev/null)" ] || stop "a cgroup was leaked"
    ip link del up0
}

isolation() {
    chmod 1777 /tmp
    /tests/agents --test-threads 1 --exact $(/tests/agents --list "$@" | sed -n 's/^\(isolation::.*\): test$/\1/p') none ||
        stop "the escape tests failed"
    [ $# != 0 ] || /tests/agents container::kernel || stop "the tests of containers failed"
}

network() {
    SHOAL_REQUIRE_IPVLAN=1 /tests/network "$@" || stop "the network's tests failed"
}

volumes() {
    /tests/agents --ignored --test-threads 1 network_volumes:: "$@" || stop "the network volume tests failed"
}

encryption() {
    /tests/agents --ignored encryption::kernel_wireguard || stop "the encryption test failed"
}

# docker FILTER...: runs the matching cases of the comparison with Docker.
docker() {
    # Trade memory for less garbage collection in Docker's Go processes.
    export GOGC=400
    # dockerd detects swap limit support in its own cgroup, and the root cgroup has no limit files.
    echo +memory >/sys/fs/cgroup/cgroup.subtree_control
    mkdir /sys/fs/cgroup/tests && echo $$ >/sys/fs/cgroup/tests/cgroup.procs
    SHOAL_DOCKER_CASES=$* /tests/agents --nocapture docker::cli_matches || stop "the comparison with Docker failed"
}

set -- $(cat /tests/wanted)
if [ $# = 0 ]; then
    # Run only the tests that depend on cgroup v2 or AppArmor. The others have run on the host.
    runtime container_is_isolated expired_lease default_privileges apparmor:: limits_hold exec_runs_inside \
        a_new_agent killing_shim a_failed_create pause_freezes cgroups:: hung_shim exec_does_not_hold \
        mknod_is_limited cannot_open_devices protective_mounts_outlive host_information_is_masked oom_kills::
    # Verify the eBPF programs on this older kernel, and ipvlan, which the host may lack.
    network --exact spoofed_frames::drops_forged_checksum_offload lan::ipvlan_attaches_containers_to_vlan
    say "runtime: $(cut -d' ' -f1 /proc/uptime) s"
    example
    echo "test result: ok. 1 passed; 0 failed; example"
    say "example: $(cut -d' ' -f1 /proc/uptime) s"
else
    "$@"
fi
stop "result=pass"
