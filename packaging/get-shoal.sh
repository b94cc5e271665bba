#!/bin/sh
# Downloads a Shoal release, verifies it and installs it. Runs on Linux, also with only
# BusyBox, and on macOS. "ctl node add" runs the functions of this file on a new host.
set -eu

usage() {
    cat <<'USAGE'
Usage: get-shoal.sh [--start | --client [--prefix DIR]] [OPTION]... LOCATION

Install or upgrade Shoal. LOCATION is the URL or directory that contains a release's
SHA256SUMS and packages. It defaults to $SHOAL_DOWNLOAD_URL. The first installation on a node
also adds restic, git and the OpenSSH client from the distribution, if it can, and
wireguard-go if the kernel has no WireGuard.

  --start             Start the agent. It creates a new cluster, unless agent.toml says to join one
  --client            Install only ctl. This is the default on macOS
  --prefix DIR        Install ctl in DIR/bin [default: /usr/local for root, otherwise ~/.local]
  --format FORMAT     deb, rpm or tar.gz, for a node [default: as installed, or the distribution's]
  --release-key FILE  Require a release that this public key has signed, and save the key for later
                      runs. "none" accepts a local build [default: $SHOAL_RELEASE_KEY, or the saved key]
  --version VERSION   Require this version. A signed release needs this to replace a newer one
  --allow-http        Without a release key, accept an http:// URL
USAGE
}

step() { echo "$*"; }
fail() { echo "error: $*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }

# Sets $machine to the architecture as the release names it.
detect_machine() {
    case $(uname -m) in
    x86_64 | amd64) machine=x86_64 ;;
    aarch64 | arm64) machine=aarch64 ;;
    *) fail "the host is $(uname -m), but Shoal supports only x86-64 and arm64" ;;
    esac
}

# Fails unless the release's agent can run on this host.
check_libc() {
    libc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || fail "the agent needs glibc, which the host lacks; it can only be a client (get-shoal.sh --client)"
    [ "$(echo "$libc" | cut -d. -f2)" -ge 28 ] || fail "the host has $libc, but the agent needs 2.28 or later"
    # Raspberry Pi OS can run a 32-bit system on a 64-bit kernel.
    [ "$(getconf LONG_BIT)" = 64 ] || fail "the host runs a 32-bit system, but the agent needs a 64-bit one"
}

# Prints the format from which Shoal was installed, if any.
installed_format() {
    if [ -e /usr/local/bin/agent ] && [ -e /etc/systemd/system/shoal.service ]; then echo tar.gz
    elif dpkg -L shoal 2>/dev/null | grep -x /usr/bin/agent >/dev/null; then echo deb
    elif [ -e /usr/bin/agent ] && rpm -q shoal >/dev/null 2>&1; then echo rpm
    fi
}

# Prints the package format for this host. Having dpkg or rpm is not enough: many distributions
# offer both.
package_format() {
    installed_format | grep . && return
    # Image-based systems, such as Fedora CoreOS, have a read-only /usr.
    [ -r /etc/os-release ] && [ -w /usr/bin ] || { echo tar.gz; return; }
    # shellcheck disable=SC1091
    case $(. /etc/os-release && echo " ${ID:-} ${ID_LIKE:-} ") in
    *" debian "* | *" ubuntu "*) echo deb ;;
    *" rhel "* | *" fedora "* | *" centos "* | *" suse "*) echo rpm ;;
    *) echo tar.gz ;;
    esac
}

# check_format FORMAT: fails if the host cannot install the format, or would end up with two copies.
check_format() {
    case $1 in
    deb) has dpkg || fail "the host has no dpkg; use the .$(package_format) package" ;;
    rpm) has rpm || fail "the host has no rpm; use the .$(package_format) package" ;;
    tar.gz) has tar || fail "the host has no tar; install it first" ;;
    *) fail "unknown format $1; valid values: deb, rpm, tar.gz" ;;
    esac
    case $(installed_format) in
    "" | "$1") ;;
    *) fail "the host has Shoal from a .$(installed_format) package; use the same format, or uninstall it first" ;;
    esac
}

# The oldest supported versions. A test compares them with the agent's.
min_restic=0.14.0 min_nft=1.0.2

# has_version MINIMUM COMMAND...: succeeds if COMMAND runs, and does not print an older version.
has_version() {
    minimum=$1
    shift
    banner=$("$@" 2>/dev/null) || return
    found=$(echo "$banner" | sed -n '1s/^[^ ]* v\{0,1\}\([0-9][0-9.]*\).*/\1/p')
    ! is_older "${found:-$minimum}" "$minimum"
}

has_firewall_tool() { has iptables || has_version "$min_nft" nft --version; }

# install_from_distribution PACKAGE [SECONDS]: installs a package with apt, dnf or zypper. Returns 124
# if the mirrors do not respond within SECONDS, because apt waits for minutes behind a firewall.
install_from_distribution() {
    if has apt-get; then
        if [ -z "${update_status:-}" ]; then
            update_status=0
            timeout --foreground "${2:-0}" apt-get update -q -o Acquire::Retries=0 -o APT::Update::Error-Mode=any ||
                update_status=$?
        fi
        [ $update_status != 124 ] || return 124
        apt_options='-y -q -o DPkg::Lock::Timeout=120 -o Acquire::Retries=0 --no-remove --no-install-recommends'
        # One unreachable repository must not prevent an installation from the others. Only the
        # download has a time limit, because an interrupted dpkg needs a manual repair.
        if [ $update_status != 0 ]; then
            # A package that the distribution lacks says nothing about the mirrors.
            apt-get install $apt_options --simulate "$1" >/dev/null || return
            timeout --foreground "${2:-0}" apt-get install $apt_options --download-only "$1" || return 124
        fi
        DEBIAN_FRONTEND=noninteractive apt-get install $apt_options "$1"
    elif has dnf; then dnf install -y -q "$1"
    else has zypper && zypper --non-interactive --quiet install "$1"
    fi
}

install_firewall_tool() {
    for tool in nftables iptables; do
        if has_firewall_tool; then return; fi
        install_from_distribution $tool || fail "cannot install $tool; install it on the host first"
    done
}

# Debian names the program of wireguard-go "wireguard".
has_wireguard() { [ -d /sys/module/wireguard ] || modprobe -qn wireguard 2>/dev/null || has wireguard-go || has wireguard; }

# Installs the programs for backups, Git deploys and encryption between nodes. A single node works
# without them.
install_optional_tools() {
    for tool in ca-certificates restic git openssh-client wireguard-go; do
        case $tool in
        # Only minimal Debian and Ubuntu systems lack the certificates.
        ca-certificates) ! has apt-get || has update-ca-certificates ;;
        openssh-client) has apt-get || tool=openssh-clients; has ssh ;;
        wireguard-go) has_wireguard ;;
        *) has $tool ;;
        esac && continue
        if [ $tool = wireguard-go ]; then users="encryption between nodes needs"; else users="backups or Git deploys need"; fi
        step "installing $tool"
        log=$(mktemp) code=0
        install_from_distribution $tool 30 </dev/null >"$log" 2>&1 || code=$?
        reason=$(tail -n 1 "$log")
        rm -f "$log"
        if [ $code = 124 ]; then
            step "warning: the package mirrors do not respond; backups need restic, Git deploys need git and ssh, and several nodes need WireGuard${reason:+ ($reason)}"
            return
        fi
        [ $code = 0 ] || step "warning: cannot install $tool, which $users; install it yourself ($reason)"
    done
    check_restic
}

# Ubuntu 22.04 has an older restic, and the RHEL family has none without EPEL.
check_restic() {
    has_version "$min_restic" restic version ||
        step "warning: backups need restic $min_restic or later; save a binary from https://github.com/restic/restic/releases as /usr/local/bin/restic"
}

# unpack ARCHIVE: unpacks an archive's top directory as ARCHIVE.d.
unpack() {
    # BusyBox's tar may not detect compression.
    case $1 in *.gz) flags=-xozf ;; *) flags=-xof ;; esac
    mkdir -p "$1.d" && tar -C "$1.d" --strip-components=1 $flags "$1"
}

# install_package FILE: installs or upgrades a node, and keeps its configuration.
install_package() {
    case $1 in
    *.deb) dpkg --force-confold -i "$1" ;;
    *.rpm) rpm -U --replacepkgs --oldpackage "$1" ;;
    *) unpack "$1" && sh "$1.d/install.sh" ;;
    esac
}

# install_client FILE: installs ctl, its man pages and its shell completions under $prefix.
install_client() {
    unpack "$1"
    mkdir -p "$prefix/bin" && [ -w "$prefix/bin" ] || fail "cannot write to $prefix/bin; use sudo or --prefix DIR"
    mkdir -p "$prefix/share"
    cp -R "$1.d/share/." "$prefix/share/"
    # A running program cannot be overwritten, and macOS caches signatures by inode.
    cp "$1.d/bin/ctl" "$prefix/bin/ctl.new"
    mv -f "$prefix/bin/ctl.new" "$prefix/bin/ctl"
    echo "installed $prefix/bin/ctl"
    case :$PATH: in *:"$prefix/bin":*) ;; *) echo "$prefix/bin is not in your PATH" ;; esac
}

# download_with_wget NAME: wget cannot be told to stay on HTTPS, so its redirects are checked afterwards.
download_with_wget() {
    wget -q -S -O "$work/$1" "$location/$1" 2>"$work/headers" || return
    if [ "${location%%:*}" = https ] && grep -Eiq '^ *location:[[:space:]]*(http|ftp):' "$work/headers"; then
        fail "$location/$1 redirects to an unencrypted URL; nothing was installed"
    fi
}

# download NAME [CONSEQUENCE]: copies a file of the release into $work.
download() {
    case $location in
    http://* | https://*)
        if has curl; then curl -fsSL --connect-timeout 20 --proto-redir "=https,${location%%:*}" -o "$work/$1" "$location/$1"
        elif has wget; then download_with_wget "$1"
        else fail "install curl or wget first"
        fi
        ;;
    *) cp "${location#file://}/$1" "$work/$1" ;;
    esac || fail "cannot download $location/$1${2:+; $2}"
}

# choose_key DIRECTORY: sets $key to the release key, or to nothing if none is known. Sets $saved_key
# to the file in DIRECTORY that keeps the key for later runs and for ctl.
choose_key() {
    saved_key=$1/release-key.pem
    for file in "$saved_key" /etc/shoal/release-key.pem; do
        if [ -z "$key" ] && [ -e "$file" ]; then key=$file; fi
    done
    [ "$key" != none ] || key=''

    if [ -n "$key" ]; then
        has openssl || fail "cannot verify the release's signature; install openssl first"
        # The key may be a pipe, which can be read only once.
        openssl pkey -pubin -in "$key" -out "$work/release-key.pem" 2>/dev/null ||
            fail "the release key $key is not a file with a public key in PEM format"
    elif [ -z "$allows_http" ] && [ "$location" != "${location#http://}" ]; then
        fail "anyone on the network can replace the packages at $location; use https://, --release-key FILE or --allow-http"
    fi
}

save_key() {
    if [ -z "$key" ] || [ "$key" = "$saved_key" ]; then return; fi
    mkdir -p "${saved_key%/*}" && cp "$work/release-key.pem" "$saved_key" ||
        fail "cannot save the release key as $saved_key; nothing was installed"
    echo "saved the release key as $saved_key"
}

# Downloads SHA256SUMS, and verifies its signature if a key is known.
download_checksums() {
    download SHA256SUMS
    [ -n "$key" ] || return 0
    download SHA256SUMS.sig "the release key $key requires a signed release. For a local build, pass --release-key none"
    openssl dgst -sha256 -verify "$work/release-key.pem" -signature "$work/SHA256SUMS.sig" "$work/SHA256SUMS" >/dev/null 2>&1 ||
        fail "the signature of SHA256SUMS does not match the release key $key, so the release was modified or has another publisher; nothing was installed"
    echo "verified the signature of SHA256SUMS"
}

# is_older VERSION OTHER: the suffix sorts 1.0.0 after 1.0.0-rc.1.
is_older() {
    [ "$1" != "$2" ] &&
        [ "$(printf '%s-~\n' "$1" "$2" | LC_ALL=C sort -t. -k1,1n -k2,2n -k3,3n -k3,3 -k4,4n | head -n 1)" = "$1-~" ]
}

# check_version OFFERED: an old release keeps its valid signature, so a location must not be able to
# choose one in place of $installed_program.
check_version() {
    if [ -n "$wanted_version" ]; then
        [ "$1" = "$wanted_version" ] || fail "$location has version $1, not $wanted_version; nothing was installed"
    elif [ -n "$key" ] && installed=$("$installed_program" --version 2>/dev/null) && is_older "$1" "${installed##* }"; then
        fail "$location has version $1, which is older than the installed ${installed##* }; to downgrade, pass --version $1"
    fi
}

# download_verified PREFIX SUFFIX: downloads the file with a version between both, and sets $name.
download_verified() {
    download_checksums
    entry=$(sed -n "s/^\([0-9a-f]\{64\}\) [ *]\($1[0-9][0-9A-Za-z.+-]*$2\)\$/\1 \2/p" "$work/SHA256SUMS")
    name=${entry#* }
    case $name in
    "") fail "$location/SHA256SUMS lists no $1VERSION$2" ;;
    *" "*) fail "$location/SHA256SUMS lists several versions; use the location of one release" ;;
    esac
    offered=${name#"$1"}
    check_version "${offered%"$2"}"

    echo "downloading $name"
    download "$name"
    if has sha256sum; then sum=$(sha256sum <"$work/$name")
    elif has shasum; then sum=$(shasum -a 256 <"$work/$name")
    else fail "cannot verify $name; install sha256sum first"
    fi
    [ "${sum%% *}" = "${entry%% *}" ] || fail "the checksum of $name does not match SHA256SUMS; nothing was installed"
    save_key
}

main() {
    location='' is_client='' should_start='' prefix='' format=''
    key=${SHOAL_RELEASE_KEY:-} wanted_version='' allows_http=''
    while [ $# != 0 ]; do
        case $1 in
        --client) is_client=1 ;;
        --start) should_start=1 ;;
        --prefix=*) prefix=${1#*=} ;;
        --format=*) format=${1#*=} ;;
        --allow-http) allows_http=1 ;;
        --release-key=?*) key=${1#*=} ;;
        --version=?*) wanted_version=${1#*=} ;;
        --prefix | --format | --release-key | --version)
            [ -n "${2:-}" ] || fail "$1 needs a value"
            case $1 in
            --prefix) prefix=$2 ;;
            --format) format=$2 ;;
            --release-key) key=$2 ;;
            --version) wanted_version=$2 ;;
            esac
            shift
            ;;
        -h | --help) usage; exit ;;
        -*) fail "unknown option $1; see --help" ;;
        *) [ -z "$location" ] || fail "expected one location; see --help"; location=$1 ;;
        esac
        shift
    done
    location=${location:-${SHOAL_DOWNLOAD_URL:-}}
    [ -n "$location" ] || { usage >&2; exit 2; }
    location=${location%/}
    case $(uname -s) in
    Linux) system=linux ;;
    Darwin) system=macos is_client=1 ;;
    *) fail "the host runs $(uname -s), but Shoal supports only Linux and macOS; on Windows, use WSL" ;;
    esac
    detect_machine
    umask 022
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM

    if [ -n "$is_client" ]; then
        [ -z "$format" ] || fail "--format does not apply to a client"
        [ -z "$should_start" ] || fail "--start does not apply to a client"
        if [ "$(id -u)" = 0 ]; then prefix=${prefix:-/usr/local}; else prefix=${prefix:-$HOME/.local}; fi
        # Under sudo, $HOME may be that of another user.
        if [ "$(id -u)" = 0 ]; then config=/etc/shoal; else config=${XDG_CONFIG_HOME:-${HOME:-}/.config}/shoal; fi
        choose_key "${SHOAL_CONFIG:-$config}"
        installed_program=$prefix/bin/ctl
        download_verified shoal-ctl- "-$system-$machine.tar.gz"
        install_client "$work/$name"
        return
    fi
    [ -z "$prefix" ] || fail "--prefix needs --client"
    [ "$(id -u)" = 0 ] || fail "installing a node needs root; use sudo, or --client for only ctl"
    PATH=$PATH:/usr/sbin:/sbin
    [ -z "$should_start" ] || [ -d /run/systemd/system ] || fail "--start needs systemd; omit it, and run \"agent\" yourself"
    check_libc
    format=${format:-$(package_format)}
    check_format "$format"
    choose_key /etc/shoal
    if [ "$format" = tar.gz ]; then installed_program=/usr/local/bin/agent; else installed_program=/usr/bin/agent; fi
    case $format:$machine in
    deb:x86_64) download_verified shoal_ _amd64.deb ;;
    deb:*) download_verified shoal_ _arm64.deb ;;
    rpm:*) download_verified shoal- "-1.$machine.rpm" ;;
    *) download_verified shoal- "-$machine.tar.gz" ;;
    esac
    install_firewall_tool
    if [ -z "$(installed_format)" ]; then install_optional_tools
    elif has restic; then check_restic
    fi
    export SHOAL_WILL_START="$should_start"
    install_package "$work/$name"
    [ -n "$should_start" ] || return 0
    systemctl enable --quiet --now shoal && systemctl is-active --quiet shoal ||
        fail "the agent did not start; see \"journalctl -u shoal\""
    echo "shoal is running; see \"ctl status\""
}

# Nothing runs before this line, so a truncated download of this script has no effect.
main "$@"
