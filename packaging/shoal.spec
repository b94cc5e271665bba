# Packs the files that scripts/package.sh has staged. That script defines the shoal_* macros.

# The binaries are already stripped, and may be for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# SHA-256, which hosts in FIPS mode require.
%global _binary_filedigest_algorithm 8

Name: shoal
Version: %{shoal_version}
Release: 1
Summary: Runs containers on one host or many
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{shoal_glibc}
Requires: (nftables or iptables)
Recommends: restic, git-core, openssh-clients
Suggests: drbd-utils

%description
Replaces Docker Engine, Swarm and Compose: "agent" is the daemon of each node,
with its own container runtime, images and network; "ctl" deploys compose files
and manages the cluster.

%install
cp -al "%{shoal_files}/." "%{buildroot}"

%post
%include %{shoal_hooks}
if [ "$1" = 1 ]; then after_install; else after_upgrade; fi

%preun
%include %{shoal_hooks}
if [ "$1" = 0 ]; then before_remove; fi

%postun
%include %{shoal_hooks}
if [ "$1" = 0 ]; then
    # The data is kept, so keep the settings that it needs, such as data-dir, for a reinstallation.
    if [ -e /etc/shoal/agent.toml.rpmsave ]; then mv /etc/shoal/agent.toml.rpmsave /etc/shoal/agent.toml; fi
    after_remove
fi

%files -f %{shoal_list}
%defattr(-,root,root,-)
%dir /etc/shoal
%dir /etc/shoal/certs.d
%config(noreplace) /etc/shoal/agent.toml
%license /usr/share/licenses/shoal
/usr/share/shoal
