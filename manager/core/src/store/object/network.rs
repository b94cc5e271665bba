//! Networks as store objects, and the addresses that are held on them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv6Net};
use shoal_proto::net::dual_stack::AddressPairs;
use shoal_proto::{NetworkId, NodeId, StackId};

use super::Meta;

/// An address that a task or standalone container holds on a network.
#[derive(Debug, Clone, PartialEq)]
pub struct Attachment {
    /// The network.
    pub network: NetworkId,
    /// The address, with the network's prefix length.
    pub address: IpNet,
    /// Additional DNS names of the service or container on this network.
    pub aliases: Vec<String>,
    /// Whether this is the service's stable address. The service holds it, not the task.
    pub stable: bool,
}

/// A network that tasks are attached to.
#[derive(Debug, Clone, PartialEq)]
pub struct Network {
    /// The network ID.
    pub id: NetworkId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The user-supplied spec.
    pub spec: Arc<shoal_proto::v1::NetworkSpec>,
    /// The owning stack, if any.
    pub stack: Option<StackId>,
    /// The IPv4 subnet, once allocated.
    pub subnet: Option<IpNet>,
    /// The gateway address, once allocated.
    pub gateway: Option<IpAddr>,
    /// The IPv6 subnet, once allocated. `None` if the network has no IPv6.
    pub subnet6: Option<Ipv6Net>,
    /// IPv6 addresses that replace the derived addresses. A lease may outlive its holder.
    pub leases: BTreeMap<Ipv4Addr, Ipv6Addr>,
}

impl Network {
    /// Creates a network without allocated subnets.
    pub(crate) fn new(
        id: NetworkId,
        spec: shoal_proto::v1::NetworkSpec,
        stack: Option<StackId>,
    ) -> Self {
        let spec = Arc::new(spec);
        let meta = Meta::default();
        Self {
            id,
            meta,
            spec,
            stack,
            subnet: None,
            gateway: None,
            subnet6: None,
            leases: BTreeMap::new(),
        }
    }

    /// Returns the node of a local network, or `None` for a cluster network.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        self.spec.node_id.parse().ok()
    }

    /// Returns the IPv6 address paired with an IPv4 address, if the network has IPv6. Both
    /// addresses have the same holder.
    #[must_use]
    pub fn ipv6_for(&self, address: IpAddr) -> Option<Ipv6Addr> {
        match (self.subnet?, address) {
            (IpNet::V4(subnet), IpAddr::V4(address)) => {
                self.pairs().to_ipv6(subnet, self.subnet6?, address)
            }
            _ => None,
        }
    }

    /// Returns the IPv4 addresses to which the pairs and leases of `new` give another IPv6 address.
    pub(crate) fn remapped_by(&self, new: &Self) -> Vec<IpAddr> {
        let (Some(IpNet::V4(subnet)), Some(subnet6)) = (self.subnet, self.subnet6) else {
            return Vec::new();
        };
        let (old, new) = (self.pairs(), new.pairs());
        let mut all = [old.remapped(subnet, subnet6), new.remapped(subnet, subnet6)].concat();
        all.retain(|address| {
            old.to_ipv6(subnet, subnet6, *address) != new.to_ipv6(subnet, subnet6, *address)
        });
        all.into_iter().map(IpAddr::V4).collect()
    }

    /// Returns the leases and the pairs of the spec, which were validated on creation.
    pub(crate) fn pairs(&self) -> AddressPairs {
        AddressPairs::from_spec(&self.spec).unwrap_or_default().with_leases(self.leases.clone())
    }
}
