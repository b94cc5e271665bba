# shellcheck shell=bash
# Functions for the commands in cases/*.toml. lab.rs sets the variables that have no value here.
set -eEuo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
: "${n:?}" "${unit:?}"

export LC_ALL=C SHOAL_HOST=unix://$AGENT_DIR/run/shoal.sock
export RESTIC_PASSWORD=password RESTIC_CACHE_DIR=$PWD/restic-cache
export GIT_CONFIG_GLOBAL=/dev/null GIT_AUTHOR_NAME=Ann GIT_COMMITTER_NAME=Ann EMAIL=ann@example.test
# The CLIs with which an input is created in each engine.
engines=(ctl ${DOCKERD_SOCKET:+docker})
dashboard_url=https://$AGENT_ADDRESS:2378

ctl() { "$CTL" "$@"; }
docker() { DOCKER_HOST=unix://${DOCKERD_SOCKET:?} "$DOCKER" "$@"; }
docker_on_shoal() { DOCKER_HOST=unix://$AGENT_DIR/run/docker.sock "$DOCKER" "$@"; }

# each_engine ARGUMENT...: runs the same command in Shoal and in Docker.
each_engine() { for engine in "${engines[@]}"; do "$engine" "$@"; done; }

http() { curl -fsS --noproxy '*' "$@"; }

# rest PATH OPTION...: calls the Docker API of the engine that $cli selects.
rest() {
    local socket=$AGENT_DIR/run/docker.sock
    [ "${cli:?}" != docker ] || socket=$DOCKERD_SOCKET
    http --unix-socket "$socket" "${@:2}" "http://localhost$1"
}

# grpc SERVICE/METHOD: sends the file "request" to the agent's socket.
grpc() {
    http --http2-prior-knowledge --unix-socket "${SHOAL_HOST#unix://}" -D headers --data-binary @request \
        -H 'content-type: application/grpc' -H 'te: trailers' "http://localhost/shoal.v1.$1"
}

# dashboard PATH OPTION...: sends a request like a browser that has to connect first. Browsers use
# X25519 with this server, whereas a host's OpenSSL configuration may prefer the much slower P-384.
dashboard() {
    http -k --curves X25519 -b cookies -H "origin: $dashboard_url" "${@:2}" "$dashboard_url/api/$1"
}

grpc_web() {
    dashboard "shoal.v1.$1" -D headers --data-binary @request \
        -H 'content-type: application/grpc-web+proto' -H "shoal-session-key: $(<session-key)"
}

# download FORM
download() { dashboard download -d "key=$(<session-key)&node=$(<node-id)&$1"; }

# Logs in to the dashboard, and gives Docker the base image and a swarm.
prepare_lab() {
    dashboard login -c cookies --json "{\"token\": \"$(ctl token create bench --role admin -q)\"}" |
        python3 -c 'import json, sys; print(json.load(sys.stdin)["key"])' >session-key
    ctl node ls -q >node-id
    [ "$DOCKERD_SOCKET" ] || return 0
    docker import "$AGENT_DIR/busybox.tar" busybox
    docker swarm init --advertise-addr 127.0.0.1
}

# Prints the names of the input's objects.
items() { seq -f 'item-%05.0f' "$n"; }

# each_item TEXT: prints TEXT for each object, with its name in place of "&".
each_item() { items | sed "s|.*|$1|"; }

# Prints the size of the files that write_tree creates.
tree_bytes() { if [ "$unit" = MB ]; then echo $((n * 1000000)); else echo $((n * 2000)); fi; }

# write_tree DIR: writes one file of $n MB, or $n files of 2 kB in directories of 100. The contents
# are random text, which compresses by a quarter.
write_tree() {
    python3 - "$1" "$n" "$unit" <<'END'
import base64, os, sys
root, n = sys.argv[1], int(sys.argv[2])
count, size = (1, n * 1_000_000) if sys.argv[3] == "MB" else (n, 2000)
for number in range(count):
    os.makedirs(f"{root}/{number // 100}", exist_ok=True)
    with open(f"{root}/{number // 100}/item-{number + 1:05}", "wb") as file:
        file.write(base64.b64encode(os.urandom(size // 4 * 3)))
END
}

# eventually COMMAND...: repeats a command until it succeeds.
eventually() { until "$@"; do sleep 0.02; done; }

has_ok_status() { { cat headers && tail -c 100 out; } | grep -a 'grpc-status: \?0' >/dev/null; }

# has_items [COUNT]: checks that the output names each object of the input.
has_items() { [ "$(grep -aoE 'item-[0-9]{5}' out | sort -u | wc -l)" = "${1:-$n}" ]; }

# Checks that the output is large enough for the tree. An archive may be compressed or in frames.
has_tree_size() { [ "$(stat -c %s out)" -ge $(($(tree_bytes) * 7 / 10)) ]; }

# list_tree: a script that prints a checksum of the names and sizes in the current directory.
list_tree='find . -type f -exec stat -c "%n %s" {} + | sort | md5sum'

# has_tree DIR [COMMAND...]: checks that DIR has the files of "tree". COMMAND runs a shell where DIR is.
has_tree() { [ "$("${@:2}" sh -c "cd $1 && $list_tree")" = "$(cd tree && sh -c "$list_tree")" ]; }

# image_has_tree IMAGE DIR
image_has_tree() { has_tree "$2" "$cli" run --rm --network none "$1"; }

# volume_has_tree VOLUME
volume_has_tree() { has_tree "$(ctl volume inspect --format '{{.Mountpoint}}' "$1")"; }

# absent KIND NAME: removes an object of the engine that $cli selects, if it exists.
absent() { ! "$cli" "$1" inspect "$2" &>/dev/null || "$cli" "$1" rm -f "$2"; }

has_stack() { ctl stack ls -q | grep -x "$1" >/dev/null; }

absent_stack() { ! has_stack "$1" || ctl stack rm -f -v "$1"; }

# runs COUNT: checks the number of Shoal's running containers.
runs() { [ "$(ctl ps -q | wc -l)" = "$1" ]; }
