#!/bin/sh
# The init process of a guest. The kernel's command line sets $node and $number.
export PATH=/usr/bin HOME=/root NO_COLOR=1

# Serves one connection of the control network: a length, a script, and the script's input.
if [ "$1" = serve ]; then
    read -r length
    nsenter -t 1 -n /bin/sh -c "$(busybox dd bs=1 count="$length" 2>/dev/null)" 2>&1
    printf '\nexit=%s\n' $?
    exit
fi

busybox mount -t proc proc /proc
busybox mount -t sysfs sys /sys
busybox mount -t devtmpfs dev /dev
mkdir -p /dev/pts /dev/shm
ln -s /proc/self/fd /dev/fd
busybox mount -t devpts devpts /dev/pts
busybox mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/lock
busybox mount -t cgroup2 cgroup2 /sys/fs/cgroup
# As under systemd.
busybox mount --make-rshared /

# mount_disk NAME DISK DIRECTORY: the device mapper lets the disk stall, slow down or lose a sector.
mount_disk() {
    dmsetup --noudevsync create "$1" --table "0 $(cat "/sys/block/$2/size") linear /dev/$2 0"
    dmsetup mknodes "$1"
    mkdir -p "$3"
    busybox mount -t ext4 "/dev/mapper/$1" "$3"
    rmdir "$3/lost+found" 2>/dev/null
}
modprobe dm_mod
mount_disk data vdc /var/lib/shoal
mount_disk volumes vdb /var/lib/shoal/volumes
chmod 700 /var/lib/shoal

hostname "$node"
# Warnings go to the console, whose log outlives a power cut.
echo 5 >/proc/sys/kernel/printk

modprobe virtio_net
# The control network has its own namespace, so that the agent neither sees nor filters it.
ip -batch - <<END
link set lo up
link set eth0 up
address add 192.0.2.$number/24 dev eth0
route add default via 192.0.2.254
netns add control
link set eth1 netns control
END
ip -n control -batch - <<END
link set eth1 up
address add 198.51.100.$number/24 dev eth1
END
echo -900 >/proc/self/oom_score_adj
while :; do nsenter -n/run/netns/control nc -ll -p 23 -e /init serve; done
