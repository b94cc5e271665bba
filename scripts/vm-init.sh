#!/bin/busybox sh
# The first process of the virtual machine of vm.sh.
export PATH=/bin
if [ ! -d /tests ]; then
    /bin/busybox --install -s /bin
    mount -t proc proc /proc
    mount -t devtmpfs dev /dev
    for module in virtio_pci virtio_blk ext4; do modprobe -q $module; done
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
# Who has packed the disk need not be root, and agents want their folders to be root's with all above them.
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
    # This kernel's tmpfs has no ID-mapped mounts (Linux 6.3), and strace and perl are not here: the host runs these.
    /tests/containers --skip user_namespace --skip every_failing_step --skip keyrings:: "$@" || stop "the runtime's tests failed"
    umount /tmp
}

start() {
    agent --log warn >>/tmp/agent.log 2>&1 &
    agent=$!
    for i in $(seq 300); do ctl info >/dev/null 2>&1 && return; sleep 0.2; done
    cat /tmp/agent.log
    stop "the agent does not answer"
}

example() {
    ip link add up0 type dummy && ip addr add 192.0.2.1/24 dev up0 && ip link set up0 up &&
        ip route add default via 192.0.2.2
    start
    ctl info | grep -i cgroups
    ctl image import /tests/hello.tar shoal-hello --cmd '["/hello","web"]' || stop "import failed"
    ctl stack deploy -f /tests/compose.yml hello --timeout 120s 2>&1 | cat
    [ "$(ctl stack ps -q -f state=running hello | grep -c .)" = 4 ] || { cat /tmp/agent.log; stop "deploy failed"; }
    curl -fsS -m 20 http://127.0.0.1:8080/whoami || { cat /tmp/agent.log; stop "no answer"; }
    kill -9 $agent
    wait $agent
    start
    ctl stack ps hello
    [ "$(ctl stack ps -q -f state=running hello | grep -c .)" = 4 ] || stop "not all run after a restart"
    curl -fsS -m 20 http://127.0.0.1:8080/whoami || stop "no answer after a restart"
    ctl stack rm hello || stop "rm failed"
    kill $agent
    wait $agent
    [ -z "$(ls -d /sys/fs/cgroup/shoal 2>/dev/null)" ] || stop "a cgroup is left"
    ip link del up0
}

isolation() {
    chmod 1777 /tmp
    /tests/isolation --test-threads 1 "$@" || stop "the suite of escapes failed"
    [ $# != 0 ] || /tests/agents containers::kernel || stop "the tests of containers failed"
}

volumes() {
    /tests/agents --ignored --test-threads 1 network_volumes:: "$@" || stop "the tests of volumes on servers failed"
}

# WORD…: of the cases' names.
docker() {
    # Docker is made of programs in Go, which take much of their time to save memory: there is enough.
    export GOGC=400
    # It looks at its own cgroup to see whether swap can be limited, and the root has no limits.
    echo +memory >/sys/fs/cgroup/cgroup.subtree_control
    mkdir /sys/fs/cgroup/tests && echo $$ >/sys/fs/cgroup/tests/cgroup.procs
    SHOAL_DOCKER_CASES=$* /tests/agents --nocapture docker::fingers || stop "something differs from Docker"
}

set -- $(cat /tests/wanted)
if [ $# = 0 ]; then
    # What is another with cgroup v2, or with AppArmor, which the host may lack. The rest has been tried on the host.
    runtime a_container_is_alone a_lease privileges apparmor:: limits_hold exec_runs_inside a_new_agent a_killed_shim \
        a_failed_create paused cgroups:: a_shim_that_hangs an_exec_holds_nothing what_can_be_opened no_device_opens covers_outlive \
        what_tells_of_the_host
    # An older kernel than the host's has to take the program in eBPF, and to mean the same by it.
    /tests/network no_checksum_is_put || stop "the network's test failed"
    say "runtime: $(cut -d' ' -f1 /proc/uptime) s"
    example
    say "example: $(cut -d' ' -f1 /proc/uptime) s"
else
    "$@"
fi
stop "result=pass"
