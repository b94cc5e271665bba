# The steps around installing and removing Shoal's files. The .deb, the .rpm and the archive's
# install.sh all call these functions, with "set -e". $bin is the directory of the programs.

# Detects a running systemd as sd_booted(3) does.
with_systemd() { [ -d /run/systemd/system ]; }

# Runs a command in the network and mount namespaces of the unit. rpm may run its scriptlets in
# private ones (rpm-plugin-unshare(8)), where the agent would not find its rules and mounts.
on_host() {
    if with_systemd && [ "$(readlink /proc/1/ns/net /proc/1/ns/mnt)" != "$(readlink /proc/self/ns/net /proc/self/ns/mnt)" ]; then
        set -- nsenter --target 1 --net --mount "$@"
    fi
    "$@"
}

# A first installation does not start the agent, because a host must be configured to join a cluster
# before its agent first runs.
after_install() {
    start=agent
    if with_systemd; then
        systemctl daemon-reload
        start="systemctl enable --now shoal"
    fi
    # "get-shoal.sh --start" sets this variable.
    [ -z "${SHOAL_WILL_START:-}" ] || return 0
    echo "shoal: start it with \"$start\"; to join a cluster, see /etc/shoal/agent.toml first"
}

# An upgrade restarts the agent, and containers keep running.
after_upgrade() {
    with_systemd || return 0
    systemctl daemon-reload
    systemctl try-restart shoal || echo "shoal: the agent failed to start; see \"journalctl -u shoal\"" >&2
}

before_remove() {
    if with_systemd; then systemctl disable --now shoal; fi
    # Stop the containers now, because they cannot be managed without the agent.
    on_host "$bin/agent" --end-containers
}

after_remove() {
    if with_systemd; then systemctl daemon-reload; fi
    rm -rf /run/shoal
}

# Only dpkg has this step. The programs are already gone.
purge() {
    # This includes the records of initialized data directories.
    rm -rf /etc/shoal /var/lib/.shoal.initialized
    # Never delete through a mount, such as a share, unless it is a disk for the node's own data.
    data=$(readlink -f /var/lib)/shoal
    if cut -d' ' -f2 /proc/mounts | grep "^$data/" | grep -Evx "$data/(volumes|images|logs|raft)" >&2; then
        echo "shoal: /var/lib/shoal was kept because of these mounts; unmount them before you delete it" >&2
        return 0
    fi
    if [ -L /var/lib/shoal ] || ! has_volume_data; then
        delete_tree /var/lib/shoal
        return
    fi
    # A later installation needs "format" to open the volumes, and "drill" to distrust them.
    for entry in /var/lib/shoal/* /var/lib/shoal/.[!.]*; do
        case ${entry##*/} in volumes | format | drill) ;; *) delete_tree "$entry" ;; esac
    done
    echo "shoal: the volumes were kept; to delete them, run \"rm -rf /var/lib/shoal\"" >&2
}

# Succeeds if a volume has any content. The hidden directories have mirrors and unfinished copies.
has_volume_data() {
    for dir in /var/lib/shoal/volumes/*/_data /var/lib/shoal/volumes/.*/; do
        case $dir in */./ | */../ | */.identities/ | */.committed-files/) continue ;; esac
        [ -z "$(find "$dir" -mindepth 1 \( ! -type d -o -path '*/_data/*' \) -print -quit 2>/dev/null)" ] || return 0
    done
    return 1
}

# A mount point can be emptied, but not deleted.
delete_tree() { rm -rf "$1" 2>/dev/null || find "$1" ! -type d -delete; }
