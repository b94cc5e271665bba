# Checks a host, installs Shoal and joins a cluster for "ctl node add". provision/functions.sh
# precedes this file.
cluster=$1 version=$2 managers=$3 settings=$4
config=/etc/shoal/agent.toml is_joining=

# write_config TEXT: replaces the configuration atomically.
write_config() { (umask 077 && echo "$1" >$config.new && mv $config.new $config); }
# config_without PATTERN: prints the configuration without the matching top-level keys.
config_without() { sed -E "0,/^\s*\[/{/^\s*($1)\s*=/d}" $config; }
clean_up() {
    [ -z "$work" ] || rm -rf "$work"
    [ -n "$is_joining" ] || return 0
    [ -e "$identity" ] || systemctl disable -q --now shoal || true
    write_config "$(config_without token)"
}

check_host() {
    local kernel manager host is_reachable=
    kernel=$(uname -r)
    printf '5.12\n%s\n' "$kernel" | sort -CV || fail "the host runs Linux $kernel, but Shoal needs 5.12 or later"
    # 0949 is port 2377 in hexadecimal.
    ! grep -Eqs '^ *[0-9]+: [0-9A-F]+:0949 ' /proc/net/udp /proc/net/udp6 || ls /sys/class/net | grep -q '^shoal' ||
        fail "another program uses UDP port 2377, which the overlay network needs"
    ! grep -Eqs '^ *[0-9]+: [0-9A-F]+:0949 [0:]+ 0A ' /proc/net/tcp /proc/net/tcp6 ||
        step "TCP port 2377 is in use, so the node will listen on the first free port from 12377"
    for manager in $managers; do
        host=${manager%:*}
        if timeout 5 bash -c ': <"/dev/tcp/$0/$1"' "${host//[][]/}" "${manager##*:}" 2>/dev/null; then
            is_reachable=1
        else
            step "warning: cannot connect to the manager at $manager"
        fi
    done
    [ -n "$is_reachable" ] || fail "the host cannot reach a manager ($managers); open that TCP port and UDP ports 2377 and 2378 between all nodes"
}

install_shoal() {
    receive_package "the cluster runs"
    step "installing Shoal $version"
    install_firewall
    quietly install_package "$package"
}

test_host() {
    local output
    step "running agent --check"
    if output=$(agent --check --join "${managers%% *}" 2>&1 </dev/null); then
        grep -A1 --no-group-separator '^[a-z]* *warning: ' <<<"$output" >&2 || true
        return
    fi
    echo "$output" >&2
    fail "the host has failed its check and has not joined; apply the fixes above, and repeat this command"
}

start_agent() {
    quietly systemctl enable shoal
    timeout 90 systemctl start shoal 2>/dev/null || fail_with_journal "the agent did not start"
}

step "checking the host"
[ -d /run/systemd/system ] || fail "the host does not run systemd; install Shoal there and use \"agent --join\""
open_lock
flock -n 9 || fail "another installation is running on this host"
data=$(sed -nE "s/^\s*data-dir\s*=\s*[\"']([^\"']*).*/\1/p" $config 2>/dev/null || true)
identity=${data:-/var/lib/shoal}/identity
trap clean_up EXIT
# A host whose disk is not mounted must not be mistaken for a new one.
if has agent; then
    problem=$(agent --wait-for-data-dir 2>&1 </dev/null) || fail "${problem#agent: }"
fi

if [ -e "$identity" ]; then
    [ "$(sed -n 2p "$identity")" = "$cluster" ] ||
        fail "the host belongs to another cluster and was not changed; see \"Reset a node\" in the documentation"
    step "the host has already joined this cluster"
    has agent || install_shoal
else
    check_host
    echo "send secret"
    read -r token
    if [ "$(agent --version 2>/dev/null)" = "agent $version" ] && has ctl && systemctl cat shoal &>/dev/null; then
        install_firewall
    else
        install_shoal
    fi
    install_optional_tools
    test_host
    step "joining the cluster"
    quietly systemctl stop shoal
    [ -e $config ] || install -D -m 600 /dev/null $config
    settings+=$'\n'"token = \"$token\""
    is_joining=1
    write_config "$settings"$'\n'"$(config_without "$(echo "$settings" | cut -d' ' -f1 | paste -sd'|')")"
fi
start_agent
echo "node $(head -1 "$identity")"
