#!/usr/bin/env bash
# acceptance.sh [FILTER...]: runs the tests that are too slow for `make test`, or those of them whose
# names contain a filter. They are the tests in tests/tests with the mark #[ignore = "make acceptance"].
cd "$(dirname "$0")/.."
. scripts/common.sh

# Prints the full name of each marked test. Test harnesses cannot filter on the reason of #[ignore].
marked_tests() (
    cd tests/tests
    find * -name '*.rs' -exec awk '
        /^ *#\[ignore = "make acceptance"\]/ { marked = 1 }
        marked && /^ +(async )?fn / { print FILENAME ": move marked tests out of inline modules" >"/dev/stderr"; exit 1 }
        marked && /^(async )?fn / {
            name = FILENAME "/" $0
            sub(/\.rs\/(async )?fn /, "/", name)
            sub(/\(.*/, "", name)
            gsub(/\//, "::", name)
            print name
            marked = 0
        }' {} +
)

[ $# -gt 0 ] || set -- ""
marked=$(marked_tests)
if ! selected=$(grep -F "$(printf '%s\n' "$@")" <<<"$marked"); then
    [ -d "tests/tests/${1%::}" ] || fail "no acceptance test matches $*"
    say "${1%::} has no acceptance tests"
    exit
fi
# is_selected MODULE: succeeds if a test of the module is selected.
is_selected() { grep -q "^$1::" <<<"$selected"; }

need_docker_clients
pip_install ansible tests/tests/docker_api/current_clients/ansible/requirements.txt
# The other collections take half a gigabyte.
find target/test-images/ansible/ansible_collections -mindepth 2 -maxdepth 2 -type d \
    ! -name docker ! -name 'library_inventory*' -exec rm -r {} +
# Some scenarios also run on Docker Compose. Debian 12 packages only version 1.
mkdir -p target/compose/bin
ln -sf "$PWD/target/test-images/docker-clients/bin/docker-compose" target/compose/bin
PATH=$PWD/target/compose/bin:$PATH
need_rclone
PATH=$PWD/target/grpcurl/bin:$PATH
if ! command -v grpcurl >/dev/null; then
    command -v micromamba >/dev/null || fail "grpcurl is required: put it on PATH, or install micromamba"
    say "installing grpcurl"
    micromamba create -q -y -p "$PWD/target/grpcurl" --override-channels -c conda-forge grpcurl
fi
[ -e target/test-images/oauth2-proxy/bin/oauth2-proxy ] ||
    micromamba create -q -y -p "$PWD/target/test-images/oauth2-proxy" --override-channels -c conda-forge oauth2-proxy=7
[ -e target/test-images/gitea/bin/gitea ] ||
    micromamba create -q -y -p "$PWD/target/test-images/gitea" --override-channels -c conda-forge gitea=1.25
[ -e target/test-images/ntfy/bin/ntfy ] ||
    micromamba create -q -y -p "$PWD/target/test-images/ntfy" --override-channels -c conda-forge ntfy=2
[ -e target/test-images/minio/bin/minio ] ||
    micromamba create -q -y -p "$PWD/target/test-images/minio" --override-channels -c conda-forge \
        minio-server minio-client rclone 'restic>=0.18'
# The Pebble of Debian 12 has no renewal information.
[ -e target/test-images/pebble/usr/bin/pebble ] || unpack_testing "$PWD/target/test-images/pebble" pebble
need journalctl systemd
install -Dm644 -t target/test-images/oidc-provider tests/tests/ingress/single_sign_on/{.npmrc,package*.json}
npm_install target/test-images/oidc-provider
examples/images/pack.sh target/test-images django etcd router
! is_selected backup::continuous || examples/images/pack-postgres.sh target/test-images {official,bitnami}-{13,18}
mkdir -p target/hosts
as_root scripts/hosts.sh bootstrap

need rpmbuild rpm
! is_selected install::static_client || PROFILE=release-test scripts/cross.sh "$(uname -m)-unknown-linux-musl"
! is_selected install::other_platforms || PROFILE=release-test scripts/cross.sh {x86_64,aarch64}-unknown-linux-gnu
scripts/platform-vm.sh arm64
scripts/platform-vm.sh debian11
if is_selected mirror::drbd && [ "$(uname -m)" = x86_64 ]; then
    scripts/mirror-vm.sh
    # These scenarios limit the duration of a failover. Emulating unoptimized code adds seconds to it.
    need_to_build
    cargo build --release -p shoal-agent -p shoal-ctl
fi
# These scenarios need more CPU time than the tests of `make test`.
NEXTEST_TEST_THREADS=7 scripts/test.sh --ignored --exact $selected
[ -z "$1" ] || exit 0

make docker-answers

say "running the network tests again with encryption"
export SHOAL_TEST_ENCRYPTION=on
network_tests=(
    network::{cloud_metadata,dual_stack,encryption,host_firewalls,local_network}::
    network::{overlay,path_check,port_holders,proxy,routing_mesh}::
)
scripts/test.sh "${network_tests[@]}" port_ranges:: addresses:: ingress::
scripts/test.sh --runs=iptables "${network_tests[@]}"
[ "$(uname -m)" != x86_64 ] || scripts/vm.sh encryption
