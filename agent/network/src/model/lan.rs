//! Adapts the desired state to macvlan and ipvlan networks, whose traffic bypasses the host.
//!
//! A container cannot reach its own node over such a network. Each attachment therefore comes with a
//! veth pair on the node's DNS network, which carries only DNS queries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::model::desired::{Attachment, Desired, Network};

/// ID of the DNS network.
pub(crate) const DNS_NETWORK: &str = "lan-dns";
/// Address of the node on the DNS network. The subnet avoids the addresses of cloud services.
pub(crate) const DNS_GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 112, 1);
const DNS_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 112, 0), 20);
/// Number of leases from which unused leases are released. Until then, a stopping container keeps
/// its lease.
const MAX_LEASES: usize = 2048;

pub(crate) fn dns_network() -> Network {
    Network {
        id: DNS_NETWORK.to_owned(),
        name: DNS_NETWORK.to_owned(),
        subnet: DNS_SUBNET,
        gateway: DNS_GATEWAY,
        subnet6: None,
        pairs: Default::default(),
        policy: Default::default(),
        internal: true,
        lan: None,
    }
}

/// Addresses on the DNS network, by LAN address.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DnsLeases(BTreeMap<Ipv4Addr, Ipv4Addr>);

impl DnsLeases {
    /// Returns the lease of a LAN address, creating it if necessary. `None` if the network is full.
    pub(crate) fn lease(&mut self, address: Ipv4Addr) -> Option<Ipv4Addr> {
        if !self.0.contains_key(&address) {
            let used: BTreeSet<_> = self.0.values().copied().chain([DNS_GATEWAY]).collect();
            self.0.insert(address, DNS_SUBNET.hosts().find(|host| !used.contains(host))?);
        }
        self.0.get(&address).copied()
    }
}

/// Returns the subnets of the LAN networks.
pub(crate) fn subnets(desired: &Desired) -> Vec<Ipv4Net> {
    let lans = desired.networks.iter().filter(|network| network.lan.is_some());
    lans.map(|network| network.subnet).collect()
}

/// Adds the DNS network, and attaches the containers on LAN networks to it.
pub(crate) fn adapt(desired: &mut Desired, leases: &mut DnsLeases) {
    let subnets = subnets(desired);
    if subnets.is_empty() {
        return;
    }

    let is_on_lan = |address: &Ipv4Addr| subnets.iter().any(|subnet| subnet.contains(address));
    desired.networks.push(dns_network());
    if leases.0.len() > MAX_LEASES {
        leases.0.retain(|address, _| desired.allocated.contains(address));
    }

    for container in &mut desired.containers {
        let addresses =
            container.attachments.iter().map(|attachment| attachment.address).filter(is_on_lan);
        let leased: Vec<Ipv4Addr> = addresses.filter_map(|address| leases.lease(address)).collect();
        container.attachments.extend(leased.into_iter().map(|address| Attachment {
            network: DNS_NETWORK.to_owned(),
            address,
            aliases: Vec::new(),
        }));
    }
}
