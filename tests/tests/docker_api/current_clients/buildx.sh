# Builds with the default settings of a current Docker CLI, buildx and Compose. Each function runs
# in an empty directory. SITE is the directory that URL serves, and REGISTRY needs a login.

same() { test "$1" = "$2"; }
# Runs a command that must succeed, or fail, and print a pattern.
prints() { p=$1; shift; out=$("$@" 2>&1) && echo "$out" | grep -q -- "$p"; }
fails() { p=$1; shift; ! out=$("$@" 2>&1) && echo "$out" | grep -q -- "$p"; }
run() { docker run --rm "$@"; }
project() { printf 'FROM busybox\nCOPY f /\nCMD ["cat", "/f"]\n' >Dockerfile; echo "$1" >f; }

changed_file() {
    project one; docker build --load -t app .
    echo two >f; docker build -t app .; same "$(run app)" two
    echo six >f; docker buildx build -t app .; same "$(run app)" six
    prints CACHED docker build --iidfile id --metadata-file meta -t app .
    id=$(docker inspect -f '{{.Id}}' app)
    same "$(cat id) $(docker build -q .)" "$id $id"; grep "$id" meta
    printf 'FROM app\nRUN true' >Dockerfile; id=$(docker build -q .); same "$(docker build -q .)" "$id"
    same "$(docker inspect -f '{{.Created}}' app "$id" | uniq | wc -l)" 2
    same "$(docker ps -aq)" ''
}

options() {
    mkdir extra; echo named >extra/f; echo hush >secret
    cat >other <<'END'
# syntax=docker/dockerfile:1
FROM alias AS first
ARG WORD
COPY --from=extra f /
RUN --mount=type=secret,id=s grep -q up.lan /etc/hosts && ! grep 192.0.0.8 /etc/hosts && \
    echo $WORD $(cat /f /run/secrets/s) $(ulimit -n) >/out
RUN --network=host echo log$((1 + 1))
FROM missing
END
    set -- -f other -t app --target first --build-arg WORD=arg --secret id=s,src=secret \
        --build-context extra=extra --build-context alias=docker-image://busybox \
        --ulimit nofile=99 --add-host up.lan=host-gateway --provenance=false --shm-size 1m .
    fails 'allow network.host' docker build "$@"
    prints log2 docker build --no-cache --allow network.host "$@"
    same "$(run app cat /out)" 'arg named hush 99'
}

diagnostics() {
    project one; prints 'no warnings' docker build --check .
    fails 'buildx create' docker build --build-arg BUILDKIT_SYNTAX=other .
    prints 'use --label' docker build --load --annotation a=b .
    fails 'not supported' docker build --sbom=true .
    fails 'use type=registry' docker build --cache-to type=local,dest=cache .
    fails 'call=check' docker build --call outline .
    printf 'FROM busybox as a\n' >Dockerfile
    prints 'FromAsCasing.*line 1' docker build .
    fails '>>> FROM' docker build --check .
    echo 'RUN exit 7' >>Dockerfile; fails '> 2 | RUN exit 7' docker build .
    printf '# syntax=other\nFROM busybox\n' >Dockerfile; fails 'buildx create' docker build .
    rm Dockerfile; fails Dockerfile docker build .
}

contexts() {
    project stdin; tar -cz . | docker build -t app -; same "$(run app)" stdin
    echo 'FROM app' | docker build -t copy -; same "$(run copy)" stdin
    echo url >f; tar -czf "$SITE/app.tgz" .; docker build -t app "$URL/app.tgz"
    same "$(run app)" url
    echo file >f; cp Dockerfile "$SITE/file"; docker build -t app -f "$URL/file" .
    same "$(run app)" file
    mkdir sub; (cd sub; project sub); echo git >f
    printf 'target "default" {\ncontext = "sub"\ntags = ["app"]\n}\n' >docker-bake.hcl
    git init -q; git add .; git -c user.name=a -c user.email=a@example.com commit -qm 1
    git update-server-info; mv .git "$SITE/app.git"; rm -r ./*
    docker build -t app "$URL/app.git"; same "$(run app)" git
    docker buildx bake "$URL/app.git"; same "$(run app)" sub
}

outputs() {
    printf 'FROM busybox\nRUN cat /proc/sys/kernel/random/uuid >/f\n' >Dockerfile
    docker build -t app .
    docker build --no-cache -t app --load -o type=tar,dest=files.tar -o type=oci,dest=oci.tar .
    same "$(tar -xOf files.tar f)" "$(run app cat /f)"; tar -tf oci.tar index.json
    printf 'FROM scratch\nCOPY Dockerfile /\n' >Dockerfile
    docker build --platform linux/amd64,linux/arm64 -o out .; cmp Dockerfile out/linux_arm64/*
    docker build -t saved -o type=docker,dest=- . | docker load | grep saved
}

registry() {
    project pushed; name=$REGISTRY/app
    fails 'denies access.*docker login' docker build --push -t "$name" .
    docker login -u ann -p pass "$REGISTRY"
    docker build --push -t "$name" --metadata-file meta --cache-to "$name:cache" .
    docker rmi "$name" "$name:cache"
    printf 'FROM busybox\nRUN --mount=type=cache,target=/c touch /c/f' | docker build -
    prints true docker builder prune -f --filter type=exec.cachemount
    same "$(docker buildx du --verbose | grep -c exec.cachemount)" 0
    prints 'COPY f' docker buildx du --verbose
    prints true docker buildx prune -af
    prints CACHED docker build --cache-from "$name:cache" .
    digest=$(grep containerimage.digest meta | cut -d'"' -f4)
    echo "FROM $name@$digest" | docker build --pull -t app -
    same "$(run app)" pushed
    prints running docker buildx ls; prints linux/ docker buildx inspect
}

compose() {
    cat >compose.yaml <<'END'
name: shop
services:
  base: {build: .}
  web:
    build: {dockerfile_inline: FROM base, additional_contexts: {base: "service:base"}}
END
    project one; prints 'web-1 .* one' docker compose up --build
    echo two >f; prints 'web-1 .* two' docker compose up --build web
    docker compose build --check
    echo 'RUN exit 7' >>Dockerfile; fails 'exit code 7' docker compose build
    docker compose down
}

bake() {
    cat >docker-bake.hcl <<'END'
target "base" {
  dockerfile-inline = "FROM scratch\nARG TARGETARCH\nCOPY docker-bake.hcl /$TARGETARCH"
  platforms = ["linux/amd64", "linux/arm64"]
}
target "default" {
  inherits = ["base"]
  dockerfile-inline = "FROM base"
  contexts = { base = "target:base" }
  output = ["out"]
}
END
    docker buildx bake --pull; ls out/linux_amd64/amd64 out/linux_arm64/arm64
}
