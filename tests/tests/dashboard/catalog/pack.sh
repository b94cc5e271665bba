#!/usr/bin/env bash
# pack.sh TEST_IMAGES DIR: writes gitea.tar and postgres.tar to DIR. They have the real programs, and
# entry points that read the variables and use the data directories of the official images.
set -euo pipefail
images=$1 dir=$2
starts=$(dirname "$0")
umask 022

# pack NAME: adds the entry point to the root file system DIR/NAME, and turns that into an archive.
pack() {
    install -m 755 "$starts/$1.start" "$dir/$1/start"
    tar -C "$dir/$1" --numeric-owner -cf "$dir/$1.tar" .
    rm -r "${dir:?}/$1"
}

mkdir "$dir/postgres"
tar -C "$dir/postgres" --numeric-owner -xf "$images/postgres.tar"
pack postgres

root=$dir/gitea
mkdir -p "$root"/{bin,etc,tmp,usr/bin,usr/local/{bin,lib}}
chmod 1777 "$root/tmp"
cp /bin/busybox "$root/bin"
for program in $(/bin/busybox --list); do
    [ -e "$root/bin/$program" ] || ln -s busybox "$root/bin/$program"
done
ln -s /bin/busybox "$root/usr/bin/env"

# The programs find the libraries of their own packages in ../lib, and glibc at the host's paths.
cp -P "$images"/gitea/bin/{gitea,git,git-receive-pack,git-upload-pack} "$root/usr/local/bin"
for library in $(ldd "$images"/gitea/bin/{gitea,git} | sed -n 's|^\t[^/]*\(/.*\) (0x.*|\1|p'); do
    case $library in
        */gitea/*) cp -L "$library" "$root/usr/local/lib" ;;
        *) cp -L --parents "$library" "$root" ;;
    esac
done
pack gitea
