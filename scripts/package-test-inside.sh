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
grep -q ended /var/lib/shoal/volumes/db/_data/log || fail "the purge has deleted a volume"
[ "$(ls -A /var/lib/shoal | xargs)" = "format volumes" ] || fail "left after purging: $(ls -A /var/lib/shoal)"
grep -q '"rm -rf /var/lib/shoal"' log || fail "the purge does not say how to delete the volumes: $(cat log)"
rm -rf /var/lib/shoal
left=$(find / -xdev -path /proc -prune -o -name '*shoal*' -print | grep -v '^/sys' || true)
[ -z "$left" ] || fail "left after purging: $left"

say "adding this host to a cluster over SSH"
# The manager runs at the other end of this host's network link.
dpkg-deb -x new.deb /opt/manager
: >/opt/manager/agent.toml
systemd-run -q -u other-host -p Type=exec -p PrivateNetwork=yes sleep infinity
other=$(systemctl show -p MainPID --value other-host)
/busybox ip link set outside netns "$other"
nsenter -t "$other" -n sh -c '/busybox ip addr add 192.0.2.2/24 dev outside && /busybox ip link set outside up'
systemd-run -q -u manager -p Type=notify -p Delegate=yes nsenter -t "$other" -n /opt/manager/usr/bin/agent --name first \
    --config /opt/manager/agent.toml --data-dir /opt/manager/data --run-dir /run/manager --advertise 192.0.2.2
/opt/manager/usr/bin/ctl -H unix:///run/manager/shoal.sock cluster update --encryption off >/dev/null
mkdir -p -m 700 /root/.ssh
ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
cp /root/.ssh/{id_ed25519.pub,authorized_keys}
echo "192.0.2.1 $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/root/.ssh/known_hosts
systemctl start ssh
# add EXIT_CODE TEXT ARGUMENTS: runs "ctl node add" and checks its exit code and output.
add() {
    local code=0
    nsenter -t "$other" -n /opt/manager/usr/bin/ctl -H unix:///run/manager/shoal.sock \
        node add ssh://root@192.0.2.1 "${@:3}" >log 2>&1 || code=$?
    [ $code = "$1" ] && grep -q "$2" log || fail "expected \"$2\": $(cat log)"
}
if [ "$(uname -m)" = x86_64 ]; then foreign=aarch64; else foreign=x86_64; fi
ln new.deb shoal_$foreign.deb
add 1 "is for $foreign" --package shoal_$foreign.deb
nft 'add table ip test; add chain ip test out { type filter hook output priority 0; }; add rule ip test out tcp dport 2377 drop'
add 1 "cannot reach a manager"
nft delete table ip test
[ ! -e /etc/shoal ] || fail "a failed check has changed the host"
# A firewall that drops packets keeps this host from the package mirrors.
echo "nameserver 192.0.2.2" >/etc/resolv.conf
nsenter -t "$other" -n nft 'add table ip test; add chain ip test in { type filter hook input priority 0; }; add rule ip test in th dport 53 drop'
add 1 "the agent did not start" --package new.deb --name first
grep -q "mirrors do not respond" log && ! grep -q "installing git" log || fail "did not give up on the mirrors: $(cat log)"
nsenter -t "$other" -n nft delete table ip test
[ "$(systemctl is-enabled shoal)" = disabled ] || fail "the agent is enabled although it has not joined"
dpkg -r shoal >log 2>&1 || fail "$(cat log)"
add 0 "second is ready as a manager" --name second --role manager
! grep -q '^token' /etc/shoal/agent.toml || fail "the join token was left in agent.toml"
before=$(agent)
add 0 "has already joined" --name second --role manager
[ "$(agent)" = "$before" ] || fail "adding the host again has restarted its agent"
sed -i '2s/.*/another/' /var/lib/shoal/identity
add 1 "belongs to another cluster"
say "all passed"
