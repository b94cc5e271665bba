# Builds the projects in $PROJECTS with Shoal ($X), both Docker builders ($D) and podman ($P), and
# checks that the images are equal. scripts/dockerfiles.sh provides the base image in $MADE and the
# packages at $MIRROR.
set -eu -o pipefail
classic() { DOCKER_BUILDKIT=0 $D "$@"; }
buildkit() { DOCKER_BUILDKIT=1 $D "$@"; }
shoal() { $X "$@"; }
podman() { CONTAINERS_CONF=$PWD/podman.conf command $P "$@"; }
# The default ulimits of podman exceed what some hosts allow.
printf '[containers]\ndefault_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]\n' >podman.conf
build() { "$1" build --network host --build-arg "MIRROR=$MIRROR" "${@:2}" >log 2>&1 || { cat log >&2; false; }; }

bases=(gcc rust python node)
if [ "$MADE/bases.tar" -nt "$PROJECTS/bases/Dockerfile" ]; then
    $X load -q -i "$MADE/bases.tar"
else
    $X import -c 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' "$MADE/debian.tar" debian
    for base in "${bases[@]}"; do build shoal --target "$base" -t "$base" "$PROJECTS/bases"; done
    $X save -o "$MADE/bases.tar" debian "${bases[@]}"
fi
$D load -q -i "$MADE/bases.tar"
podman load -q -i "$MADE/bases.tar"

# Ignore files that the engines inject, and the time-dependent content of logs and compiled modules.
look='cd /; find . -xdev -mindepth 1 \( -path ./proc -o -path ./sys -o -path ./dev -o -path ./run -o -name .dockerenv \
        -o -path ./etc/hosts -o -path ./etc/hostname -o -path ./etc/resolv.conf -o -path ./etc/mtab \) -prune \
        -o -type f -printf "%p %m %U:%G %n\n" -o -printf "%p %y %m %U:%G %l\n" | sort
    find app opt usr/local etc/passwd etc/group var/lib/dpkg/status -type f ! -name "*.pyc" 2>/dev/null | sort | xargs -d "\n" md5sum'
settings=
for field in Env Cmd Entrypoint User WorkingDir ExposedPorts Volumes StopSignal; do
    settings+="$field: {{with .Config.$field}}{{json .}}{{end}}{{println}}"
done
settings+='{{range $name, $value := .Config.Labels}}{{if ne $name "io.buildah.version"}}{{println $name $value}}{{end}}{{end}}'

failed=0
for project in c rust python node; do
    for engine in shoal buildkit classic podman; do
        build $engine -t "$engine-$project" "$PROJECTS/$project"
        {
            $engine run --rm --network none "$engine-$project" | grep works
            $engine image inspect -f "$settings" "$engine-$project" | grep .
            $engine run --rm --network none --user 0 --entrypoint sh "$engine-$project" -c "$look"
        } >$engine
        # Unlike Docker, podman applies --chown to an existing destination directory, and moves a
        # redefined variable to the end.
        if [ $engine = podman ]; then
            sed -i -E 's,^(\./app d 755) .*,\1,; s/^(Env: \[)("PATH=[^"]*"),(.*)\]/\1\3,\2]/' shoal podman
        fi
        if diff shoal $engine; then
            echo "$project, $engine: $(wc -l <$engine) identical lines"
        else
            echo "$project: $engine (>) differs from Shoal (<), see above"
            failed=1
        fi
    done
done
exit $failed
