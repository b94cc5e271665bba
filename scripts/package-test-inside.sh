#!/bin/bash
# The part of package-test.sh that runs inside the bootstrapped Debian system.
set -euo pipefail
cd /
say() { echo "    $*"; }
fail() { echo "error: $*" >&2; journalctl -u shoal --no-pager 2>/dev/null | tail -20 >&2; exit 1; }
agent() { systemctl show -p MainPID --value shoal; }
# process_of CONTAINER: prints the PID of the container's init process.
process_of() {
    local pid
    pid=$(ctl inspect -f '{{.State.Pid}}' "$1")
    [ -d "/proc/$pid" ] || fail "$1 is not running"
    echo "$pid"
}
# has_written VOLUME TEXT: waits until the log file in the volume contains TEXT.
has_written() {
    local log
    for _ in $(seq 600); do
        log=$(cat "/var/lib/shoal/volumes/$1/_data/log" 2>/dev/null | tr '\n' ' ')
        [ "$log" = "$2 " ] && return
        sleep 0.1
    done
    fail "$1 wrote \"$log\"; expected \"$2\""
}
answers() { for _ in $(seq 300); do ctl info >/dev/null 2>&1 && return; sleep 0.1; done; fail "the agent is not responding"; }

if ! [ -e going-down ]; then
    say "installing"
    dpkg -i old.deb >log 2>&1 || fail "$(cat log)"
    [ "$(systemctl is-active shoal)" = inactive ] || fail "the first installation has started the agent"
    for file in /usr/share/man/man1/ctl-run.1.gz /usr/share/man/man8/agent.8.gz /etc/shoal/agent.toml \
        /usr/share/bash-completion/completions/ctl /usr/share/zsh/vendor-completions/_ctl /usr/share/fish/vendor_completions.d/ctl.fish; do
        [ -s $file ] || fail "$file is missing"
    done
    echo 'name = "kept"' >>/etc/shoal/agent.toml
    systemctl enable -q --now shoal
    ctl info >/dev/null || fail "systemctl has not waited for the agent"

    mkdir -p image/bin
    cp busybox image/bin/
    tar -C image -c . | ctl image import - box >/dev/null
    ctl run -d --name web box /bin/busybox sleep 1000 >/dev/null
    container=$(process_of web)

    say "upgrading"
    before=$(agent)
    dpkg -i new.deb >log 2>&1 || fail "$(cat log)"
    answers
    [ "$(agent)" != "$before" ] || fail "the upgrade has not restarted the agent"
    [ -d "/proc/$container" ] || fail "the upgrade stopped the container"
    [ "$(process_of web)" = "$container" ] || fail "the new agent does not know the container"
    grep -q kept /etc/shoal/agent.toml || fail "the settings are gone"

    say "rebooting"
    # Both containers take a second to stop and record that they did. The "web" container ignores
    # SIGTERM, because it has no handler.
    ends='trap "/bin/busybox sleep 1; echo ended >>/data/log; exit" TERM
        echo begun >>/data/log; while :; do /bin/busybox sleep 0.1; done'
    ctl run -d --name db --restart unless-stopped -v db:/data box /bin/busybox sh -c "$ends" >/dev/null
    ctl service create -q --name app --mount type=volume,source=app,target=/data box /bin/busybox sh -c "$ends" >/dev/null
    has_written db begun
    has_written app begun
    touch going-down
    systemctl start --no-block reboot.target
    exit 75
fi

say "checking the state after the reboot"
answers
has_written db "begun ended begun"
has_written app "begun ended begun"
# The exit code is known only if the agent waited for the container during shutdown.
[ "$(ctl inspect -f '{{.State.Status}} {{.State.ExitCode}}' web)" = "exited 137" ] || fail "$(ctl ps -a)"
container=$(process_of db)

say "removing"
dpkg -r shoal >log 2>&1 || fail "$(cat log)"
[ ! -d "/proc/$container" ] || fail "a container is still running after the package was removed"
[ -z "$(nft list tables)" ] || fail "rules are left: $(nft list tables)"
[ -e /var/lib/shoal ] && grep -q kept /etc/shoal/agent.toml || fail "data or settings are gone"
dpkg -P shoal >log 2>&1 || fail "$(cat log)"
left=$(find / -xdev -path /proc -prune -o -name '*shoal*' -print | grep -v '^/sys' || true)
[ -z "$left" ] || fail "left after purging: $left"
say "all passed"
