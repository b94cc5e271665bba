#!/usr/bin/env bash
# pack-postgres.sh DIR NAME...: builds stand-ins for the PostgreSQL images of Docker Hub, as
# DIR/NAME.tar. NAME is official-VERSION or bitnami-VERSION. They have the paths, the user and the
# behavior of the original's entrypoint, around conda-forge's PostgreSQL and the host's C library.
# tests/src/wal_lab/image.rs has the settings to import them with. Up-to-date archives are kept.
[ $# -ge 2 ] || { echo "usage: $0 DIR NAME…" >&2; exit 2; }
dir=$(mkdir -p "$1" && realpath "$1")
shift
cd "$(dirname "$0")/../.." || exit
. scripts/common.sh

umask 022
sources=$PWD/examples/images
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Prints the shared libraries that the files need, with the loader.
libraries_of() { ldd "$@" | grep -o '[[:space:]]/[^ ]*' | xargs realpath -s | sort -u; }

# Copies the shell, the C library and PostgreSQL from $prefix. PostgreSQL goes into $root$1.
add_programs() {
    local home=$root$1 library
    local programs=("$prefix"/bin/{postgres,initdb,psql,pgbench,pg_{controldata,ctl,isready,waldump}})
    local modules=("$prefix"/lib/{amcheck,dict_snowball,plpgsql}.so)
    [ ! -e "$prefix/bin/pg_amcheck" ] || programs+=("$prefix/bin/pg_amcheck")

    mkdir -p "$root"/{bin,dev,etc,proc,run,sys,tmp,var} "$home"/{bin,lib,share} "$root${prefix%/*}"
    cp "${programs[@]}" "$home/bin"
    cp "${modules[@]}" "$home/lib"
    cp -R "$prefix"/share/{*.sql,*.sample,*.txt,postgres.bki,extension,timezonesets,tsearch_data,zoneinfo} "$home/share"
    # The paths of the modules and the time zones are compiled in.
    ln -s "$1" "$root$prefix"

    for library in $(libraries_of "${programs[@]}" "${modules[@]}" /usr/bin/setpriv); do
        case $library in
        "$prefix"/*) cp -L "$library" "$home/lib" ;;
        *) cp -L --parents "$library" "$root" ;;
        esac
    done
    cp "$(command -v busybox)" "$root/bin"
    busybox --list | grep -vx busybox | xargs -I{} ln -s busybox "$root/bin/{}"
    ln -s ../run "$root/var/run"
    echo 'root:x:0:0:root:/root:/bin/sh' >"$root/etc/passwd"
    echo 'root:x:0:' >"$root/etc/group"
    chmod 1777 "$root/tmp"
}

add_official_files() {
    add_programs "/usr/lib/postgresql/$version"
    # It takes the place of gosu.
    install -D /usr/bin/setpriv "$root/usr/local/bin/setpriv"
    echo 'postgres:x:999:999::/var/lib/postgresql:/bin/sh' >>"$root/etc/passwd"
    echo 'postgres:x:999:' >>"$root/etc/group"
    mkdir -p "$root/docker-entrypoint-initdb.d"
    install -d -m 1777 "$root/var/lib/postgresql" "$root/run/postgresql"
    [ "$version" -ge 18 ] || install -d -m 1777 "$root/var/lib/postgresql/data"
}

add_bitnami_files() {
    add_programs /opt/bitnami/postgresql
    [ -d "$work/nss" ] || unpack "$work/nss" libnss-wrapper
    install -D -t "$root/opt/bitnami/common/lib" "$work"/nss/usr/lib/*/libnss_wrapper.so
    install -d -m 775 "$root/bitnami/postgresql" "$root"/opt/bitnami/postgresql/{conf,tmp}
}

for name; do
    [[ $name =~ ^(official|bitnami)-([0-9]+)$ ]] || fail "unknown image $name; expected official-VERSION or bitnami-VERSION"
    layout=${BASH_REMATCH[1]} version=${BASH_REMATCH[2]}
    prefix=$dir/postgresql-$version root=$work/$name start=$sources/postgres-$layout.start
    if ! [ -e "$prefix/bin/postgres" ]; then
        command -v micromamba >/dev/null || fail "micromamba is required to install PostgreSQL $version"
        micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "postgresql=$version"
    fi
    if [ "$dir/$name.tar" -nt "$sources/pack-postgres.sh" ] && [ "$dir/$name.tar" -nt "$start" ]; then continue; fi

    say "packing $name"
    need busybox busybox-static
    case $layout in
    official) add_official_files ;;
    bitnami) add_bitnami_files ;;
    esac
    install -m 755 "$start" "$root/start"
    tar -C "$root" --sort=name --mtime=@0 --numeric-owner --owner=0 --group=0 -cf "$dir/$name.new" .
    mv "$dir/$name.new" "$dir/$name.tar"
done
