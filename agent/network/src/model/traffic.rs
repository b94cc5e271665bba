//! The traffic that other firewalls on the host must let through.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use crate::model::desired::Protocol;
use crate::model::firewall::Family;
use crate::model::port_range::PortRange;

/// The traffic that the node currently needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    /// Address families in which the node forwards packets.
    pub(crate) families: Vec<Family>,
    /// Address families in which it forwards published ports.
    pub(crate) published: Vec<Family>,
    pub(crate) peers: Vec<Ipv4Addr>,
    pub(crate) listeners: BTreeSet<Listener>,
}

/// Ports on which the host itself receives connections. Displayed as `443/tcp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listener {
    pub(crate) purpose: Purpose,
    pub(crate) protocol: Protocol,
    pub(crate) ports: PortRange,
    /// The bound address, or `None` for all addresses. `0.0.0.0` and `::` each cover one family.
    pub(crate) address: Option<IpAddr>,
}

/// The reason why a port is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Connections from other nodes.
    Cluster,
    /// The overlay network without encryption, whose packets bypass conntrack.
    Vxlan,
    /// The HTTP ingress.
    Http,
    /// A published port that the proxy serves.
    Published,
    /// A port in the agent's configuration that the cluster can work without.
    Agent,
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ports, self.protocol)
    }
}

impl Listener {
    /// Creates a listener for one port on all addresses.
    pub(crate) fn new(purpose: Purpose, protocol: Protocol, port: u16) -> Self {
        Self { purpose, protocol, ports: port.into(), address: None }
    }

    /// Returns whether only other nodes connect to the port.
    pub(crate) fn is_for_peers(&self) -> bool {
        matches!(self.purpose, Purpose::Cluster | Purpose::Vxlan)
    }
}
