#!/bin/sh
# Records the responses of the dockerd in PATH, in namespaces of its own. Needs root, busybox, curl
# and docker-registry. Use the release that Shoal reports in /version.
set -eu
[ $$ = 1 ] || exec unshare --net --mount --pid --fork --mount-proc "$0"
mount --make-rshared /
mount -t tmpfs none /run
ip link set lo up

# The password is "pass".
echo "ann:\$2b\$05\$abcdefghijklmnopqrstuuZFBUbfXoM8LFiPx8LYlO/sXZB/Cwk3K" >/run/users
cat >/run/registry.yml <<YAML
version: 0.1
storage: {inmemory: {}}
http: {addr: "127.0.0.1:5998"}
auth: {htpasswd: {realm: test, path: /run/users}}
YAML
docker-registry serve /run/registry.yml >/dev/null 2>&1 &
echo '{}' >/run/daemon.json
dockerd --config-file /run/daemon.json --data-root /run/data --log-level fatal \
    --default-cgroupns-mode private --exec-opt native.cgroupdriver=cgroupfs &
daemon=$!
trap 'kill $daemon && wait $daemon' EXIT
curl -so /dev/null --retry 6 --retry-all-errors --unix-socket /run/docker.sock localhost/_ping
DOCKER_HOST=unix:///run/docker.sock python3 -B "$(dirname "$0")/main.py" 127.0.0.1:5998 --record
