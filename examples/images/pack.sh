#!/usr/bin/env bash
# Builds root file systems from the packages of the host's release. Import the result with `ctl
# image import DIR/NAME.tar NAME --entrypoint '["/start"]'`. Packages are downloaded and unpacked,
# not installed. Up-to-date archives are kept. Without NAME, all images are built.
[ $# -ge 1 ] || { echo "usage: $0 DIR [NAME…]" >&2; exit 2; }
dir=$(mkdir -p "$1" && realpath "$1")
shift
cd "$(dirname "$0")/../.."
. scripts/common.sh

umask 022
starts=$PWD/examples/images
all_names=(haproxy mariadb mosquitto nginx node-exporter postgres prometheus python redis)

# Defines an image: its packages, the files to take from them (shared libraries are added
# automatically), and the directories that belong to the UID `owner`.
recipe() {
    owner=0 directories=()
    case $1 in
        django)
            packages=(gunicorn python3 python3-django python3-gunicorn python3-psycopg2 tzdata)
            files=(usr/bin/{gunicorn,python3*} usr/lib/python3* usr/share/zoneinfo) ;;
        etcd)
            packages=(etcd-server etcd-client) directories=(var/lib/etcd)
            files=(usr/bin/etcd usr/bin/etcdctl) ;;
        haproxy)
            packages=(haproxy) owner=99 directories=(run/haproxy)
            files=(usr/sbin/haproxy) ;;
        mariadb)
            packages=(mariadb-server-core mariadb-client) owner=997 directories=(var/lib/mysql run/mysqld)
            files=(usr/sbin/mariadbd usr/bin/{mariadb,mariadb-{admin,dump,install-db},my_print_defaults}
                usr/share/mysql/{*.sql,charsets,english}) ;;
        mosquitto)
            packages=(mosquitto mosquitto-clients) owner=996 directories=(mosquitto/data)
            files=(usr/sbin/mosquitto usr/bin/mosquitto_{passwd,pub,sub}) ;;
        nginx)
            packages=(nginx) owner=33 directories=(var/lib/nginx)
            files=(usr/sbin/nginx etc/nginx usr/share/nginx var/log/nginx) ;;
        node-exporter)
            packages=(prometheus-node-exporter) directories=(var/lib/prometheus/node-exporter)
            files=(usr/bin/prometheus-node-exporter) ;;
        postgres)
            packages=(postgresql tzdata) owner=998 directories=(var/lib/postgresql)
            files=(usr/bin/{postgres,initdb,psql,pg_{isready,basebackup,dump,dumpall}} usr/lib/postgresql/*/lib usr/bin/locale
                usr/lib/postgresql/*/bin/{postgres,initdb,psql,pg_{isready,basebackup,dump,dumpall}}
                usr/share/postgresql usr/share/zoneinfo) ;;
        prometheus)
            packages=(prometheus) owner=65534 directories=(prometheus)
            files=(usr/bin/prom{etheus,tool} usr/share/{prometheus,javascript,nodejs,fonts-glyphicons}) ;;
        python)
            packages=(python3 python3-psycopg2 python3-redis tzdata)
            files=(usr/bin/python3* usr/lib/python3* usr/share/zoneinfo) ;;
        redis)
            packages=(redis-server) owner=999 directories=(data)
            files=(usr/bin/redis-{server,cli,check-rdb}) ;;
        router)
            packages=(keepalived nftables)
            files=(usr/sbin/{keepalived,nft}) ;;
        webapp)
            # The benchmarks' application. Pack it alone, or the other Python images get its libraries.
            packages=(gunicorn python3 tzdata python-babel-localedata
                python3-{django,djangorestframework,django-allauth,gunicorn,psycopg2,celery,redis}
                python3-{babel,boto3,fake-factory,googleapi,lxml,openpyxl,pil,reportlab,stripe,sympy,twilio})
            files=(usr/bin/{gunicorn,python3*} usr/lib/python3* usr/share/{zoneinfo,python-babel-localedata}) ;;
        *) fail "unknown image $1; valid values: ${all_names[*]}" ;;
    esac
}

names=()
for name in "${@:-${all_names[@]}}"; do
    recipe "$name"
    [ "$dir/$name.tar" -nt "$starts/pack.sh" ] && [ "$dir/$name.tar" -nt "$starts/$name.start" ] || names+=("$name")
done
if [ ${#names[@]} = 0 ]; then exit 0; fi
command -v dpkg-deb >/dev/null || fail "dpkg-deb not found; it is required to build images from Debian packages"

# Prints the packages and their runtime dependencies, one per line, using the first of any
# alternatives. LLVM is omitted because postgres needs it only for JIT compilation.
# Names that end in -api-min and -api-max are virtual.
closure() {
    local known=() next=("$@")
    while [ ${#next[@]} != 0 ]; do
        known+=("${next[@]}")
        mapfile -t next < <(apt-cache show --no-all-versions "${next[@]}" 2>/dev/null |
            sed -n 's/^\(Pre-\)\?Depends: //p' | tr ',' '\n' | sed 's/^ *\([^ :|]*\).*/\1/' |
            grep -E '^(lib|zlib1g|fonts-|nginx|promtool|python3|redis-|mariadb-client-core|postgresql-(client-)?[0-9])' |
            grep -Ev '^libllvm|-perl$|-api-m(in|ax)$' | grep -vxFf <(printf '%s\n' "${known[@]}") | sort -u)
    done
    printf '%s\n' "${known[@]}"
}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/packages"
wanted=(busybox libc-bin libgcc-s1)
for name in "${names[@]}"; do
    recipe "$name"
    wanted+=("${packages[@]}")
done
download() {
    mapfile -t closed < <(closure "${wanted[@]}")
    (cd "$work/packages" && apt-get -o APT::Sandbox::User=root -q download "${closed[@]}" >/dev/null)
}
say "downloading ${names[*]}"
# The package lists may be missing or stale.
with_package_lists download 2>/dev/null || { update_package_lists && with_package_lists download; }

# Creates a root directory with the merged-/usr symlinks.
make_root() {
    mkdir -p "$1"/usr/{bin,sbin,lib,lib64}
    ln -s usr/bin usr/sbin usr/lib usr/lib64 "$1"
}
all=$work/all
make_root "$all"
for package in "$work"/packages/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -C "$all" -x --keep-directory-symlink --no-same-owner
done
libraries=$(dirname "$all"/usr/lib/*/libc.so.6)
loader=$(find "$libraries" -name 'ld-linux*.so.*' -print -quit)
run() { "$loader" --library-path "$libraries" "$all/usr/bin/$1" "${@:2}"; }

# Prints the shared libraries that the binaries under a directory need, using the packaged loader.
libraries_of() {
    local file
    find "$1" -type f \( -name '*.so' -o -perm -100 \) | while read -r file; do
        [ "$(head -c 4 "$file" | tail -c 3)" = ELF ] || continue
        "$loader" --inhibit-cache --library-path "$libraries" --list "$file" ||
            fail "$file is missing shared libraries"
    done | awk -v all="$all/" 'index($3, all) == 1 { print substr($3, length(all) + 1) }'
}

# Packs the recipe's files, a shell, the libraries that glibc loads at run time, and the user
# database.
pack() {
    local name=$1 root=$work/$1 program directory
    recipe "$name"
    say "packing $name"
    make_root "$root"
    mkdir -p "$root"/{dev,etc,proc,root,run,sys,tmp,var}
    ln -s ../run "$root/var/run"
    (
        cd "$all"
        shopt -s nullglob
        # Evaluate the recipe again to expand its globs among the unpacked packages.
        recipe "$name"
        cp -a --parents "${files[@]}" usr/bin/busybox usr/lib/locale/C.* lib*/ld-linux* "$root"
        { echo "${loader#"$all/"}"; libraries_of "$root"; ls usr/lib/*/lib{gcc_s,nss_files,nss_dns,resolv}.so.*; } | sort -u |
            xargs cp -L --parents -t "$root"
    )
    run busybox --list | while read -r program; do
        [ -e "$root/usr/bin/$program" ] || ln -s busybox "$root/usr/bin/$program"
    done
    cat >"$root/etc/passwd" <<PASSWD
root:x:0:0:root:/root:/bin/sh
www-data:x:33:33:www-data:/var/www:/bin/sh
haproxy:x:99:99:haproxy:/run:/bin/sh
mosquitto:x:996:996:mosquitto:/mosquitto:/bin/sh
mysql:x:997:997:mysql:/var/lib/mysql:/bin/sh
postgres:x:998:998:postgres:/var/lib/postgresql:/bin/sh
redis:x:999:999:redis:/data:/bin/sh
nobody:x:65534:65534:nobody:/:/bin/sh
PASSWD
    awk -F: '{ print $1 ":x:" $3 ":" }' "$root/etc/passwd" >"$root/etc/group"
    echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
    install -m 755 "$starts/$name.start" "$root/start"
    chmod 1777 "$root/tmp"
    # Use numeric owners, because the users need not exist on this host.
    tar=(tar -C "$root" --sort=name --mtime=@0 --numeric-owner)
    "${tar[@]}" --owner=0 --group=0 "${directories[@]/#/--exclude=./}" -cf "$dir/$name.new" .
    for directory in "${directories[@]}"; do
        mkdir -p "$root/$directory"
        "${tar[@]}" --owner="$owner" --group="$owner" -rf "$dir/$name.new" "./$directory"
    done
    mv "$dir/$name.new" "$dir/$name.tar"
}

cd "$all"
# Send the nginx logs to the container log.
mkdir -p var/log/nginx var/lib/nginx
ln -sf /dev/stdout var/log/nginx/access.log
ln -sf /dev/stderr var/log/nginx/error.log
rm -rf etc/nginx/sites-enabled/* usr/lib/postgresql/*/lib/{bitcode,llvmjit*} usr/share/postgresql/*/man \
    usr/share/zoneinfo/{posix,right} usr/share/javascript/moment-timezone/data usr/lib/python3*/pydoc_data
for program in usr/lib/postgresql/*/bin/*; do
    [ -e "$program" ] && ln -sf "../../$program" usr/bin/
done
# Precompile Python modules, as installing the packages would. Use hash-based .pyc files, because
# the archive resets modification times.
[ ! -e usr/bin/python3 ] || PYTHONHOME=$all/usr run python3 -m compileall -q -j 0 --invalidation-mode unchecked-hash \
    -s "$all" -p / usr/lib/python3*
for name in "${names[@]}"; do pack "$name"; done
