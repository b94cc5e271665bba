# Sequences of edits and rebuilds. Each starts at a "##" line and runs in an empty directory.
set -e
export DOCKER_BUILDKIT=1
dockerfile() { # LINE...: the steps must write /out
    printf '%s\n' 'FROM busybox AS first' "$@" >Dockerfile
    printf '%s\n' 'FROM scratch' "COPY --from=$(($(grep -c ^FROM Dockerfile) - 1)) /out /" >>Dockerfile
}
build() { rm -rf result && $X build --network none -o result "$@" . >&2 && cat result/out; }
expect() { # OUTPUT [FLAG...]
    got=$(build "${@:2}")
    [ "$got" = "$1" ] || { echo "expected $1, got $got"; exit 1; }
}
expect_not() { # OUTPUT
    got=$(build)
    [ "$got" != "$1" ] || { echo "the last step did not run again"; exit 1; }
}
clock=1000000000
edit() { echo "$2" >"$1" && touch -d "@$((clock += 10))" "$1"; } # FILE TEXT
random='RUN cat /proc/sys/kernel/random/uuid >/out'
make='{ [ -e /obj/app ] && [ ! /src -nt /obj/app ] || cp -p /src /obj/app; } && cp /obj/app /out'

## A step that writes only to a cache mount invalidates the next step
dockerfile 'RUN --mount=source=src,target=/src --mount=type=cache,target=/t cp /src /t/app' \
    'RUN --mount=type=cache,target=/t cp /t/app /out'
for version in one two one; do
    edit src $version
    expect $version
done

## A reverted file is copied with its new modification time
dockerfile 'COPY lock /lock' 'COPY src /src' "RUN --mount=type=cache,id=copy,target=/obj $make"
edit lock 1; edit src good; expect good
edit src bad; expect bad
edit lock 2; edit src good; expect good

## A changed file is compiled although its time is clamped
dockerfile 'COPY src /src' "RUN --mount=type=cache,id=epoch,target=/obj $make"
for version in old newer; do
    edit src $version
    expect $version --build-arg SOURCE_DATE_EPOCH=1
done

## A reverted file is mounted with its new modification time
dockerfile 'ARG V' "RUN --mount=source=src,target=/src --mount=type=cache,id=bind,target=/obj $make"
edit src right; expect right
edit src broken; expect broken
edit src right; expect right --build-arg V=2

## Editing a line invalidates the later steps, and touching a file does not
edit src text
dockerfile 'COPY src /' 'RUN echo 1' "$random"; first=$(build)
dockerfile 'COPY src /' 'RUN echo 2' "$random"; expect_not "$first"
edit src text
dockerfile 'COPY src /' 'RUN echo 1' "$random"; expect "$first"

## COPY --from stays cached if another command produces the same file
dockerfile 'ARG V' 'RUN echo same >/file' 'FROM busybox' 'COPY --from=first /file /' "$random"
first=$(build)
expect "$first" --build-arg V=2

## --no-cache empties a cache mount once per build
dockerfile 'RUN --mount=type=cache,target=/c echo >>/c/runs' \
    'RUN --mount=type=cache,target=/c wc -l </c/runs >/out'
expect 1
expect 1 --no-cache
