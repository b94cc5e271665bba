//! What can go wrong on a node's network.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::model::desired::Protocol;

/// Why something could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// Another program has the port.
    #[error("port {port}/{protocol} is already in use on this node{}{}",
        on(*.address), by(.owner.as_deref()))]
    PortTaken {
        /// The port.
        port: u16,
        /// Its protocol.
        protocol: Protocol,
        /// The address asked for; none: all.
        address: Option<IpAddr>,
        /// Name and pid of the program that has it.
        owner: Option<String>,
    },
    /// A port can't be opened for another reason.
    #[error("port {port}/{protocol}{} can't be opened: {source}", on(*.address))]
    Port {
        /// The port.
        port: u16,
        /// Its protocol.
        protocol: Protocol,
        /// The address asked for; none: all.
        address: Option<IpAddr>,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// The kernel refused an interface, address or route.
    #[error("{what}: {source}")]
    Netlink {
        /// What was tried.
        what: String,
        /// What the kernel said.
        #[source]
        source: rtnetlink::Error,
    },
    /// A file of the kernel's or the engine's.
    #[error("{}: {source}", path.display())]
    Io {
        /// Which.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// A network has IPv6 addresses, and the kernel none.
    #[error(
        "this host has no IPv6, which a network here needs: it was turned off at boot (ipv6.disable=1), or its module is missing"
    )]
    NoIpv6,
    /// A network has IPv6 addresses, and iptables has no rules for them.
    #[error(
        "a network here has IPv6, for which this host has no firewall: ip6tables is missing or can't be used; install it (package iptables) or nft (package nftables), and start the agent again"
    )]
    NoIpv6Firewall,
    /// A container is to get an interface on a network that there are no rules for.
    #[error("network {0} is not on this node")]
    NotInForce(String),
    /// A firewall's program is not there.
    #[error(
        "the program {program} is needed for published ports and isolation and can't be run: {source}; install the package {package}"
    )]
    NoProgram {
        /// Its name.
        program: &'static str,
        /// The package that has it in Debian.
        package: &'static str,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// No firewall is there: what each of both lacks.
    #[error("{0}; nor can iptables be used in its place: {1}")]
    NoFirewall(String, String),
    /// The firewall refused the rules.
    #[error("nftables refused the rules: {0}")]
    Nft(String),
    /// The firewall refused the rules.
    #[error("iptables refused the rules: {0}")]
    Iptables(String),
}

fn on(address: Option<IpAddr>) -> String {
    address.map(|address| format!(" (address {address})")).unwrap_or_default()
}

fn by(owner: Option<&str>) -> String {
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
