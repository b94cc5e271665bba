//! Error type of the network engine.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::model::desired::Protocol;

/// An error from configuring the node's network.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The port is already in use.
    #[error("port {port}/{protocol} is already in use on this node{}{}",
        address_suffix(*.address), owner_suffix(.owner.as_deref()))]
    PortInUse {
        /// Port number.
        port: u16,
        /// Transport protocol.
        protocol: Protocol,
        /// Requested host address, or `None` for all addresses.
        address: Option<IpAddr>,
        /// Description of the process, container or service that holds the port, if known.
        owner: Option<String>,
    },
    /// A requested interface name is invalid.
    #[error(transparent)]
    Interface(#[from] shoal_proto::net::interface::InterfaceError),
    /// The proxy did not confirm a configuration change.
    #[error("timed out waiting for the proxy to apply the latest configuration")]
    ProxyTimeout,
    /// A port cannot be opened for a reason other than a conflict.
    #[error("cannot open port {port}/{protocol}{}: {source}", address_suffix(*.address))]
    Port {
        /// Port number.
        port: u16,
        /// Transport protocol.
        protocol: Protocol,
        /// Requested host address, or `None` for all addresses.
        address: Option<IpAddr>,
        /// Underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// A netlink request for an interface, address or route failed.
    #[error("cannot {what}: {source}")]
    Netlink {
        /// The operation that failed, as a verb phrase.
        what: String,
        /// Underlying netlink error.
        #[source]
        source: rtnetlink::Error,
    },
    /// The kernel rejected an eBPF program.
    #[error("cannot load an eBPF network filter: {}; {}", .0, ebpf_hint(.0))]
    Ebpf(io::Error),
    /// A traffic control filter cannot be attached to an interface.
    #[error(
        "cannot install a network filter: {0}; the kernel needs the modules sch_ingress and cls_bpf"
    )]
    Filter(#[source] rtnetlink::Error),
    /// Access to a kernel file or a state file failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// Path of the file.
        path: PathBuf,
        /// Underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// A network uses IPv6, but the kernel does not support it.
    #[error(
        "a network requires IPv6, but this host has no IPv6: it was disabled at boot \
         (ipv6.disable=1) or the kernel module is missing"
    )]
    NoIpv6,
    /// A network uses IPv6, but ip6tables is unavailable.
    #[error(
        "a network requires an IPv6 firewall, but ip6tables is missing or unusable; install it \
         (package iptables) or nft (package nftables) and restart the agent"
    )]
    NoIpv6Firewall,
    /// A container cannot be attached because the network's firewall rules are not applied.
    #[error("network {0} is not on this node")]
    NetworkNotApplied(String),
    /// The parent interface of a macvlan or ipvlan network does not exist.
    #[error(
        "network {network} needs the interface {parent}, which this node does not have; correct \
         the parent option or add a placement constraint"
    )]
    NoParent {
        /// Name of the network.
        network: String,
        /// Name of the interface.
        parent: String,
    },
    /// The kernel lacks the named module.
    #[error("this node's kernel does not support {0} interfaces; install the module {0}")]
    NoDriver(&'static str),
    /// The node has no address left for the DNS queries of a container on the named network.
    #[error("cannot attach to network {0}: this node has too many macvlan and ipvlan interfaces")]
    TooManyLanInterfaces(String),
    /// A firewall binary cannot be run.
    #[error(
        "cannot run {program}, which is required for published ports and network isolation: \
         {source}; install the package {package}"
    )]
    NoProgram {
        /// Name of the binary.
        program: &'static str,
        /// Debian package that provides the binary.
        package: &'static str,
        /// Underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// No firewall backend is available. Holds the nftables error and the iptables error.
    #[error("{0}; cannot fall back to iptables: {1}")]
    NoFirewall(String, String),
    /// The host has no WireGuard implementation.
    #[error("WireGuard is not available; install the kernel module or the package wireguard-go")]
    NoWireguard,
    /// The WireGuard interface cannot be started or configured.
    #[error("cannot configure WireGuard: {0}")]
    Wireguard(#[source] io::Error),
    /// The overlay must be encrypted, but the tunnel could not be created.
    #[error("network encryption is on, but this node has no WireGuard tunnel")]
    NoTunnel,
    /// A program of the host is missing or too old.
    #[error(transparent)]
    Program(#[from] shoal_findings::program::ProgramError),
    /// A call to firewalld failed.
    #[error("firewall-cmd failed: {0}")]
    Firewalld(String),
    /// nftables rejected the ruleset.
    #[error("nftables refused the rules: {0}")]
    Nft(String),
    /// iptables rejected the ruleset.
    #[error("iptables refused the rules: {0}")]
    Iptables(String),
}

fn ebpf_hint(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(nix::libc::ENOSYS) => "the kernel needs CONFIG_BPF_SYSCALL",
        Some(nix::libc::EPERM | nix::libc::EACCES) => {
            "the agent needs CAP_SYS_ADMIN and CAP_NET_ADMIN on the host, and no seccomp filter or \
             security module may deny bpf(2)"
        }
        _ => "the kernel may be too old",
    }
}

fn address_suffix(address: Option<IpAddr>) -> String {
    address.map(|address| format!(" (address {address})")).unwrap_or_default()
}

fn owner_suffix(owner: Option<&str>) -> String {
    owner.map(|owner| format!(" by {owner}")).unwrap_or_default()
}

impl NetworkError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { path, source }
    }

    pub(crate) fn netlink(what: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> Self {
        let what = what.into();
        move |source| Self::Netlink { what, source }
    }
}
