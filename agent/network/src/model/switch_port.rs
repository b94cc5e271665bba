//! Container interfaces as ports of the node's switch, and the addresses that each port receives.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::collections::{CountedSet, OrdMap, entry_changes};
use crate::model::desired::{Desired, Network, NetworkId, Service};

/// Maximum number of floating addresses per port. Each adds instructions to the port's filter.
const MAX_FLOATING_ADDRESSES: usize = 256;

/// Ports by the name of their host interface.
pub(crate) type Ports = BTreeMap<String, Port>;

/// A container's interface on a routed network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Port {
    /// Index of the host end of the veth pair.
    pub(crate) device: u32,
    pub(crate) network: Network,
    pub(crate) address: Ipv4Addr,
    pub(crate) mac: [u8; 6],
    /// Whether the address has been given to a newer port while this container is still running.
    #[serde(default)]
    pub(crate) is_displaced: bool,
    /// Whether the host connects to this port from the network's gateway. A port that release 0.2
    /// connected keeps the source that the kernel selects, because its container may trust it.
    #[serde(default)]
    pub(crate) has_gateway_source: bool,
    /// See [`InterfaceSettings::is_router`](crate::InterfaceSettings::is_router). The sets below are
    /// empty for other ports.
    pub(crate) is_router: bool,
    /// Unallocated addresses of the network that the container has added to itself.
    pub(crate) claimed: BTreeSet<IpAddr>,
    /// The claimed addresses that are delivered to this port.
    pub(crate) floating: BTreeSet<IpAddr>,
    /// Service VIPs that select this port when they are used as a next hop.
    pub(crate) vips: BTreeSet<IpAddr>,
}

impl Port {
    /// Returns whether the port's anti-spoofing filters make a reverse path check redundant.
    pub(crate) fn has_verified_source(&self) -> bool {
        !self.is_router && !self.is_displaced
    }

    /// Returns the preferred source of the host's route to one of the port's addresses.
    pub(crate) fn host_source(&self, address: IpAddr) -> Option<IpAddr> {
        if self.has_gateway_source { self.network.gateway_for(address) } else { None }
    }
}

/// Returns the updated ports of routers, given the addresses that are `configured` in each.
///
/// If several containers claim an address, the latest claim wins, as with gratuitous ARP. A failed
/// VRRP master may never remove its address.
pub(crate) fn assign_addresses(
    ports: &Ports,
    configured: &BTreeMap<String, BTreeSet<IpAddr>>,
    desired: &Desired,
    index: &mut VipIndex,
) -> Ports {
    index.update(desired);
    let local: BTreeSet<Ipv4Addr> =
        ports.values().flat_map(|port| [port.address, port.network.gateway]).collect();
    let is_free = |address: Ipv4Addr| {
        !(local.contains(&address)
            || index.all.contains(&address)
            || desired.allocated.contains(&address))
    };

    let mut updated = Ports::new();
    let mut claims = Vec::new();
    for (name, addresses) in configured {
        let Some(port) = ports.get(name) else { continue };
        // The IPv6 leases may have changed since the port was connected.
        let current = desired.networks.iter().find(|network| network.id == port.network.id);
        let network = current.unwrap_or(&port.network);
        let may_float = |address: &IpAddr| match *address {
            IpAddr::V4(address) => network.subnet.contains(&address) && is_free(address),
            IpAddr::V6(address) => network.subnet6.is_some_and(|subnet| {
                let is_free_in_subnet =
                    subnet.contains(&address) && network.ipv4_for(address).is_none_or(is_free);
                address.is_unicast_link_local() || is_free_in_subnet
            }),
        };

        let claimed: BTreeSet<IpAddr> =
            addresses.iter().copied().filter(may_float).take(MAX_FLOATING_ADDRESSES).collect();
        for address in &claimed {
            let is_new_claim = !port.claimed.contains(address);
            let is_current_owner = port.floating.contains(address);
            let rank = (is_new_claim, is_current_owner);
            claims.push((rank, (&network.id, *address), name));
        }

        let floating = BTreeSet::new();
        let vips = index.vips_of(network, port.address);
        updated.insert(name.clone(), Port { claimed, floating, vips, ..port.clone() });
    }

    // The map keeps the last claim of each address, which has the highest rank.
    claims.sort();
    let owners: BTreeMap<_, _> = claims.into_iter().map(|(_, key, name)| (key, name)).collect();
    for ((_, address), name) in owners {
        if let Some(port) = updated.get_mut(name) {
            port.floating.insert(address);
        }
    }
    updated
}

/// The VIPs of all services.
#[derive(Default)]
pub(crate) struct VipIndex {
    services: OrdMap<String, Arc<Service>>,
    all: CountedSet<Ipv4Addr>,
    /// (network, address of a service's first local endpoint, the service's VIP).
    local: CountedSet<(NetworkId, Ipv4Addr, Ipv4Addr)>,
}

impl VipIndex {
    fn update(&mut self, desired: &Desired) {
        for (_, service, is_added) in entry_changes(&self.services, &desired.services) {
            let first = service.endpoints.iter().find(|endpoint| endpoint.local);
            for (network, vip) in &service.vips {
                self.all.count(*vip, is_added);
                if let Some(address) = first.and_then(|first| first.addresses.get(network)) {
                    self.local.count((network.clone(), *address, *vip), is_added);
                }
            }
        }
        self.services = desired.services.clone();
    }

    /// Returns the VIPs of the services whose first local endpoint is `address`.
    fn vips_of(&self, network: &Network, address: Ipv4Addr) -> BTreeSet<IpAddr> {
        let own = self.local.iter().filter(|(id, at, _)| *at == address && *id == network.id);
        own.flat_map(|(.., vip)| network.dual_stack(*vip)).collect()
    }
}
