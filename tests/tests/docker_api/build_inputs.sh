# Builds that exchange files with the client. Runs in an empty directory, with the busybox image.
export DOCKER_BUILDKIT=1 BUILDKIT_PROGRESS=plain
set -x
dockerfile() { printf '%s\n' "$@" >Dockerfile; }
build() {
    rm -rf ../out
    docker build --network none -o ../out "$@" 2>../log || { cat ../log >&2; return 1; }
}
is_on_node() { find "$AGENT_DIR" -name "$1" -not -path '*/trash/*' | grep -q .; }
mkdir -p app/src/deep app/unread
cd app

# Files keep their contents and metadata in both directions. Only those in use are transferred.
head -c 3000000 /dev/urandom >src/large
seq 200 | awk '{ print >"src/deep/" $0 }'
echo one >src/small
echo target >linked
touch src/empty src/deep.txt src/ignored-file unread/unread-file "src/$(printf '%0200d' 0)"
chmod 751 src/small
ln src/small src/twin
ln -s /etc/passwd src/link
ln -s linked via
printf '# comment\n/**/ignored-*\n' >.dockerignore
dockerfile 'FROM scratch' 'COPY src /src' 'ARG NAME=via' 'COPY $NAME /named'
build .
diff -r --no-dereference -x ignored-file src ../out/src
[ "$(stat -c %a:%h ../out/src/twin) $(cat ../out/named)" = '751:2 target' ]
if is_on_node unread-file || is_on_node ignored-file; then exit 1; fi
grep -q ' 3\.[0-9]*MB' ../log

# A change that keeps the size and mtime arrives. Dockerfile.dockerignore replaces .dockerignore.
touch -r src/small ../time
echo two >src/small
touch -r ../time src/small
rm src/deep/7
: >Dockerfile.dockerignore
build .
diff -r --no-dereference src ../out/src

# An unchanged large file is not transferred again.
docker build -o type=tar,dest=../out.tar . 2>../log
tar -xOf ../out.tar src/large | cmp - src/large
if grep ' 3\.[0-9]*MB' ../log; then exit 1; fi

# A secret is fetched when a step mounts it.
dockerfile 'FROM busybox' 'RUN --mount=type=secret,id=key grep target /run/secrets/key'
docker build --network none --secret id=key,src=linked .

# The rest is slower, and needs buildx, the python image and a registry.
[ -n "$REGISTRY" ] || exit 0

# The triggers of a base image get their files and secrets. No secret stays in the node's copy.
echo hidden-word >unread/secret-file
dockerfile 'FROM busybox' 'ONBUILD COPY linked /out/' \
    'ONBUILD RUN --mount=type=secret,id=key --mount=type=secret,id=absent wc -c /run/secrets/* >/out/size'
docker build -q -t triggers .
dockerfile 'FROM triggers' 'FROM scratch' 'COPY --from=0 /out /' 'COPY --exclude=secret-file unread /'
build --secret id=key,src=unread/secret-file .
[ "$(cat ../out/linked ../out/size | xargs)" = 'target 12 /run/secrets/key' ]
if is_on_node secret-file; then exit 1; fi

# The SSH agent lists one key.
openssl genpkey -algorithm ed25519 -out ../key
dockerfile 'FROM python' 'RUN --mount=type=ssh,required --mount=source=ask.py,target=/ask.py python3 /ask.py' \
    'FROM scratch' 'COPY --from=0 /asked /'
cat >ask.py <<END
import os, socket
agent = socket.socket(socket.AF_UNIX)
agent.connect(os.environ["SSH_AUTH_SOCK"])
for _ in range(2):
    agent.sendall(bytes([0, 0, 0, 1, 11]))
    length = int.from_bytes(agent.recv(4, socket.MSG_WAITALL), "big")
    assert agent.recv(length, socket.MSG_WAITALL)[:5] == bytes([12, 0, 0, 0, 1])
open("/asked", "w")
END
build --ssh default=../key .
if build .; then exit 1; fi
grep -q 'pass it with --ssh default' ../log

# Concurrent builds of directories with the same name, sizes and times get their own files.
for word in red tan; do
    mkdir -p "../$word/app"
    yes $word | head -c 1000000 >"../$word/app/file"
    touch -d @1000000000 "../$word/app/file"
    printf 'FROM scratch\nCOPY file /\n' >"../$word/app/Dockerfile"
done
check() { (cd "../$1/app" && build . && cmp file ../out/file); }
check red
check tan
check red &
check tan
wait $!

# --no-cache transfers every file.
touch -r src/large ../time
head -c 3000000 /dev/urandom >../large
dockerfile 'FROM scratch' 'COPY src/large /'
build .
cat ../large >src/large
touch -r ../time src/large
build --no-cache .
cmp src/large ../out/large

# An archive on stdin is a context.
tar -czC ../red/app . | build -
cmp ../red/app/file ../out/file

# A named context has its own ignore file, and paths need not be ASCII.
mkdir -p ../extra/dé
touch ../extra/dé/kept ../extra/dé/é
echo dé/é >../extra/.dockerignore
dockerfile 'FROM scratch' 'COPY --from=extra dé /'
build --build-context extra=../extra .
[ "$(ls ../out)" = kept ]

# Base images are pulled with the client's credentials.
docker login -u ann -p pass "$REGISTRY"
docker tag busybox "$REGISTRY/private"
docker push "$REGISTRY/private"
docker rmi "$REGISTRY/private"
dockerfile "FROM $REGISTRY/private"
docker build --pull .
docker logout "$REGISTRY"
if docker build --pull .; then exit 1; fi
