#!/usr/bin/env bash
# Runs Debian 13 systems with systemd in namespaces, on one isolated switch. Needs root.
#
#   up N                 creates host N (hostN, 192.0.2.N) if it is new, and powers it on
#   install N            installs the package, which each host has as /media/shoal.deb
#   run N COMMAND...     runs a command on the host
#   outside COMMAND...   runs a program of this machine on the hosts' gateway, 192.0.2.254
#   reboot N, soft-reboot N, power-off N, cut-power N
#   down                 removes all hosts and the switch
#   bootstrap            only creates the cached system that the hosts share
#
# LAB: the hosts' directory. BIN: the binaries to package (target/debug). HOSTS_CACHE: the directory
# of the cached system and packages (target/hosts). SWITCH: the switch's network namespace.
repository=$(realpath "$(dirname "$0")/..")
. "$repository/scripts/common.sh"

lab=$(realpath -m "${LAB:-/var/tmp/shoal-hosts}")
cache=$(realpath -m "${HOSTS_CACHE:-$repository/target/hosts}")
action=${1:-} number=${2:-}
base=$cache/debian switch=${SWITCH:-hosts-${lab##*/}} root=$lab/host$number/root
packages=systemd-sysv,systemd-resolved,udev,dbus,kmod,iproute2,nftables,iptables,ufw,firewalld
packages+=,docker.io,docker-cli,linux-sysctl-defaults,openssh-server,rpm,restic,git,curl,procps,jq,sudo,busybox-static

bootstrap() (
    mkdir -p "$cache"
    exec 9>"$cache/lock"
    flock 9
    [ "$(cat "$base.packages" 2>/dev/null)" != "$packages" ] || exit 0
    need mmdebstrap mmdebstrap /usr/share/keyrings/debian-archive-keyring.gpg debian-archive-keyring
    say "bootstrapping Debian 13"
    rm -rf "$base" "$base.packages"
    unshare --mount mmdebstrap --quiet --variant=apt --include="$packages" --dpkgopt=force-unsafe-io trixie "$base"
    echo "$packages" >"$base.packages"
)

# Copies the package to the host. It is built once for each version of the binaries and scripts.
copy_package() (
    binaries=$(realpath "${BIN:-$repository/target/debug}")
    cd "$repository"
    key=$({ stat -c '%s %y' "$binaries"/{agent,ctl} && grep -rh '' packaging scripts/{package,stage}.sh | sort; } | sha256sum)
    package=$cache/${key::16}.deb
    exec 9>"$cache/lock"
    flock 9
    if ! [ -e "$package" ]; then
        BINARIES=$binaries PROFILE=dev OUT=$lab/package scripts/package.sh deb >/dev/null
        mv "$lab"/package/*.deb "$package"
        rm -rf "$lab/package"
        ls -t "$cache"/*.deb | tail -n +5 | xargs -r -d '\n' rm
    fi
    ln "$package" "$root/media/shoal.deb" 2>/dev/null || cp "$package" "$root/media/shoal.deb"
)

create_switch() {
    [ ! -e "/run/netns/$switch" ] || return 0
    ip netns add "$switch"
    printf '%s\n' 'link add br0 address 02:00:00:00:00:fe type bridge' 'address add 192.0.2.254/24 dev br0' \
        'link set br0 up' 'link set lo up' | ip -n "$switch" -batch -
}

# Creates the host's files. Only /usr is an overlay, because containers need overlays of their own.
create_host() {
    local units=$root/etc/systemd/system
    bootstrap
    rm -rf "${root%/*}"
    mkdir -p "$root"/{usr,dev} "$root".{upper,work}
    find "$base" -mindepth 1 -maxdepth 1 ! -name usr ! -name dev -exec cp -a -t "$root" {} +
    copy_package
    echo "host$number" >"$root/etc/hostname"
    echo "127.0.0.1 localhost host$number" >"$root/etc/hosts"
    tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    printf '%s\n' '[Match]' Name=eth0 '[Network]' "Address=192.0.2.$number/24" Gateway=192.0.2.254 \
        LinkLocalAddressing=no IPv6AcceptRA=no >"$root/etc/systemd/network/eth0.network"

    # Tests start these services when they need them.
    find "$units" -type l \( -name '*.timer' -o -iname '*firewalld*' -o -name 'docker.*' -o -name 'containerd.*' \
        -o -name 'ssh*' -o -name 'getty*' \) -delete
    # These units would act on this machine's kernel or console.
    for unit in systemd-{binfmt,modules-load,udev-trigger,pstore}.service console-getty.service systemd-journald-audit.socket \
        proc-sys-fs-binfmt_misc.{automount,mount} sys-kernel-{config,debug,tracing}.mount; do
        ln -sf /dev/null "$units/$unit"
    done
    mkdir -p "$units"/{multi-user,network-online}.target.wants
    ln -sf /usr/lib/systemd/system/systemd-networkd.service "$units/multi-user.target.wants"
    ln -sf /usr/lib/systemd/system/systemd-networkd-wait-online.service "$units/network-online.target.wants"
    # udev configures new network interfaces without writing to /sys.
    for unit in systemd-udevd{.service,-control.socket,-kernel.socket}; do
        mkdir -p "$units/$unit.d"
        printf '[Unit]\nConditionPathIsReadWrite=\n' >"$units/$unit.d/namespace.conf"
    done

    # All hosts have the same host key, which also lets root log in.
    install -D -m 600 "$root/etc/ssh/ssh_host_ed25519_key" "$root/root/.ssh/id_ed25519"
    cp "$root/etc/ssh/ssh_host_ed25519_key.pub" "$root/root/.ssh/authorized_keys"
    sed 's/^/* /' "$root/root/.ssh/authorized_keys" >"$root/root/.ssh/known_hosts"
    touch "$root.lock"
}

# Runs in the host's new namespaces before each boot.
prepare_boot() {
    mount -t overlay -o "lowerdir=$base/usr,upperdir=$root.upper,workdir=$root.work,index=off" overlay usr
    # A new namespace inherits these settings from this machine.
    echo 0 | tee /proc/sys/net/ipv4/{ip_forward,conf/{all,default}/rp_filter} >/dev/null
    disconnect
    ip link add eth0 address "$(printf 02:00:00:00:00:%02x "$number")" type veth peer name "port$number" netns "$switch"
    ip -n "$switch" link set "port$number" master br0 up
}

disconnect() { ip -n "$switch" link delete "port$number" 2>/dev/null || true; }

# Replaces this process with a command on the host.
enter() {
    local pid group
    pid=$(tr -d ' ' 2>/dev/null <"$root.pid") && group=$(sed -n 's/^0:://p' "/proc/$pid/cgroup") ||
        fail "host $number is not running"
    echo $BASHPID >"$(findmnt -nf -t cgroup2 -o TARGET)${group%/init.scope}/init.scope/cgroup.procs"
    # A shutdown briefly stops all processes. nsenter would stop with its child and never continue,
    # so a shell waits for the command instead.
    exec nsenter -t "$pid" -a --no-fork /bin/sh -c '"$@"; exit' sh \
        env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin \
        setpriv --bounding-set=-sys_module,-sys_time "$@"
}

# boot.sh holds the lock until the host is off.
is_off() { flock -n -s "$root.lock" true; }

# Prints a value that identifies the current boot or soft reboot, once the network is configured.
# It does not wait for other services, so that tests can observe an agent that starts late.
current_boot() (
    enter sh -c 'boot=$(systemctl show -p InvocationID --value basic.target) &&
        systemctl -q is-active basic.target && ip route | grep -q ^default && echo "$boot"' 2>/dev/null
)

# await_boot [PREVIOUS]: waits for a boot other than the given one.
await_boot() {
    local boot
    until boot=$(current_boot) && [ "$boot" != "${1:-}" ]; do
        ! is_off && [ $SECONDS -lt 400 ] || fail "host $number failed to boot: $(cat "$root.log")"
        sleep 0.3
    done
}

await_off() { flock -s -w 400 "$root.lock" true || fail "host $number failed to power off"; }

cut_power() {
    # Disconnect first, so that no peer sees its connections close.
    disconnect
    until is_off; do
        kill -9 $(cat "$root.pid" 2>/dev/null) 2>/dev/null || true
        sleep 0.1
    done
}

case $action in
up | install | run | reboot | soft-reboot | power-off | cut-power)
    [[ $number =~ ^[1-9][0-9]*$ ]] && [ "$number" -lt 254 ] || fail "$action needs a host number from 1 to 253"
    [ "$action" = up ] || [ -e "$root.lock" ] || fail "host $number does not exist in $lab"
    ;;
esac
case $action in
bootstrap) bootstrap ;;
up)
    create_switch
    [ -e "$root.lock" ] || create_host
    exec 9<"$root.lock"
    if flock -n 9; then
        export base root number switch
        export -f prepare_boot disconnect
        UNIFIED=1 PREPARE=prepare_boot setsid -f "$repository/scripts/boot.sh" "$root" </dev/null &>"$root.log"
    fi
    exec 9<&-
    await_boot
    ;;
install) enter dpkg -i /media/shoal.deb ;;
run) enter "${@:3}" ;;
outside) exec nsenter "--net=/run/netns/$switch" "${@:2}" ;;
reboot | soft-reboot | power-off)
    boot=$(enter systemctl show -p InvocationID --value basic.target)
    # The shutdown may kill systemctl before it exits.
    (enter systemctl "${action/power-/power}") || true
    if [ "$action" = power-off ]; then await_off && disconnect; else await_boot "$boot"; fi
    ;;
cut-power) cut_power ;;
down)
    for root in "$lab"/host[1-9]*/root; do
        [ -d "$root" ] || continue
        number=$(basename "${root%/*}" | tr -dc 0-9)
        cut_power
        rm -rf "${root%/*}"
    done
    rmdir "$lab" 2>/dev/null || true
    [ ! -e "/run/netns/$switch" ] || ip netns delete "$switch"
    ;;
*) sed -n '2,/^[^#]/s/^# \?//p' "$0" >&2 && exit 2 ;;
esac
