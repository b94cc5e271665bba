# Checks or upgrades one node for "ctl cluster upgrade". provision/functions.sh precedes this file.
action=$1 node=$2 version=$3 timeout=$4
log=/var/log/shoal-upgrade.log

agent_pid() { systemctl show -p MainPID --value shoal; }
is_upgraded() { systemctl is-active -q shoal && [ "$("/proc/$(agent_pid)/exe" --version)" = "agent $version" ]; }

# agent_file NAME: prints the path of a file in the running agent's data or run directory. Those
# are found through its locks, because a flag or variable in the unit may override agent.toml.
agent_file() {
    find "/proc/$(agent_pid)/fd" -lname '*/agent.lock' -printf '%l\n' 2>/dev/null | while read -r path; do
        if [ -e "${path%/*}/$1" ]; then echo "${path%/*}/$1" && break; fi
    done
}

check_host() {
    local identity
    local remedy='if that is the wrong host, use --ssh NODE=URL; otherwise upgrade it by hand, and use --skip NODE until then'
    identity=$(agent_file identity)
    [ -n "$identity" ] || fail "the systemd unit \"shoal\" runs no node there; $remedy"
    [ "$(head -1 "$identity")" = "$node" ] || fail "that host is another node; give the right address with --ssh NODE=URL"
    [ -n "$(installed_format)" ] || fail "Shoal was not installed there from a package or an archive; $remedy"
}

# Fails if the agent would not start again, as after a mistake in agent.toml.
check_configuration() {
    local problem agent=${new_agent:-agent}
    problem=$(timeout 30 "$agent" --wait-for-data-dir 2>&1 </dev/null) && return
    echo "$problem" >&2
    fail "the agent would not start again; correct the problem above"
}

# Installs the package, which restarts the agent, and unlocks a manager with the key on the input.
install_and_unlock() {
    trap 'rm -rf "$work"' EXIT
    read -r key
    install_package "$package" </dev/null
    # This fails harmlessly if the unit itself provides the key.
    [ -z "$key" ] || echo "$key" | timeout 60 ctl --host "unix://$socket" cluster unlock || true
}

upgrade() {
    local deadline=$((SECONDS + timeout))
    install_firewall
    step "installing Shoal $version"
    socket=$(agent_file shoal.sock)
    # In its own session, the installation survives Ctrl-C and a lost connection. It keeps the lock.
    trap - EXIT
    echo "$key" | setsid -w bash -ec "$(declare -f && declare -p work package socket); install_and_unlock" &>$log &
    while kill -0 $! 2>/dev/null; do
        [ $SECONDS -lt $deadline ] || fail_with_journal "the agent has not started after ${timeout}s, and the installation still runs"
        sleep 0.2
    done
    wait $! || { cat $log >&2; fail "the installation failed; its output is above"; }
    sed -n 's/^warning: /step &/p' $log
    systemctl is-active -q shoal || fail_with_journal "the new agent did not start"
    is_upgraded || fail "the unit still runs another version; check ExecStart in \"systemctl cat shoal\""
}

open_lock
if ! flock -n 9; then
    step "waiting for an earlier installation"
    flock -w "$timeout" 9 || fail "an earlier installation is still running; see $log on the host"
fi
trap '[ -z "$work" ] || rm -rf "$work"' EXIT
check_host
if ! is_upgraded; then
    echo "send secret"
    read -r key
    receive_package "run the ctl of the release that you want to install: this ctl has"
    check_configuration
    if [ "$action" = upgrade ]; then upgrade; fi
fi
echo "node $node"
