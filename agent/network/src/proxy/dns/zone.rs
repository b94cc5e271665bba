//! Per-network DNS records, and the rules by which a container resolves names.

mod apply;
mod multimap;
mod records;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::model::desired::{Container, Network, NetworkId};
use multimap::MultiMap;
use records::Zone;
pub(super) use update::ZoneUpdate;

/// DNS records for all of the node's networks.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Zones {
    by_network: BTreeMap<NetworkId, Zone>,
    /// Stack names by full service name.
    stacks: MultiMap<String, String>,
    /// The node's containers, ordered by ID.
    containers: Vec<Container>,
    clients: BTreeMap<IpAddr, Client>,
    /// Lowercase network names, which can be appended to any name on the network.
    domains: BTreeMap<NetworkId, String>,
    networks: BTreeMap<NetworkId, Network>,
    /// Subnets of the networks with external connectivity.
    external_subnets: Vec<IpNet>,
}

/// Name resolution settings of one container.
#[derive(Debug, Clone, Default, PartialEq)]
struct Client {
    container: String,
    service: String,
    /// The stack that a standalone container acts for.
    acts_for: Option<String>,
    /// Names removed from the container's stack while it was running. It may still use them, so
    /// they must not resolve to another stack.
    removed_names: BTreeSet<String>,
    networks: BTreeSet<NetworkId>,
    stack: Option<String>,
    /// Like `stack`, but kept after the container's service is removed. All of that stack's names
    /// then count as removed.
    last_stack: Option<String>,
    /// Upstream resolvers for external names.
    resolvers: Vec<IpAddr>,
    /// Link aliases, mapped to their target names.
    links: BTreeMap<String, String>,
    /// Whether any of the container's networks has external connectivity. If not, queries are not
    /// forwarded externally, which prevents DNS tunneling.
    has_external_access: bool,
}

/// The addresses that a name resolves to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Addresses {
    pub(super) v4: BTreeSet<Ipv4Addr>,
    pub(super) v6: BTreeSet<Ipv6Addr>,
}

impl Zones {
    fn client(&self, client: IpAddr) -> Option<&Client> {
        self.clients.get(&client.to_canonical())
    }

    fn networks_of(&self, client: IpAddr) -> impl Iterator<Item = &NetworkId> {
        self.client(client).into_iter().flat_map(|client| &client.networks)
    }

    /// Returns whether the client may resolve external names.
    pub(super) fn has_external_access(&self, client: IpAddr) -> bool {
        match self.client(client) {
            Some(client) => client.has_external_access,
            // The container is starting or stopping. Its last queries may arrive after its network
            // was removed.
            None => {
                self.external_subnets.iter().any(|subnet| subnet.contains(&client.to_canonical()))
            }
        }
    }

    /// Returns the gateways of the client's networks, or of all networks if the client is starting.
    pub(super) fn gateways(&self, client: IpAddr) -> Vec<Ipv4Addr> {
        let client = self.client(client);
        let is_attached =
            |network: &&Network| client.is_none_or(|client| client.networks.contains(&network.id));
        self.networks.values().filter(is_attached).map(|network| network.gateway).collect()
    }

    /// Returns the client's configured upstream resolvers. Empty means the host's resolvers.
    pub(super) fn resolvers(&self, client: IpAddr) -> &[IpAddr] {
        self.client(client).map(|client| client.resolvers.as_slice()).unwrap_or_default()
    }

    /// Resolves `name` for a client. Returns `None` if the name does not exist on the client's
    /// networks.
    pub(super) fn lookup(&self, client: IpAddr, name: &str) -> Option<Addresses> {
        let client = self.client(client)?;
        self.lookup_on(client, &client.networks, name).or_else(|| {
            client.networks.iter().find_map(|network| {
                let name = name.strip_suffix(self.domains.get(network)?)?.strip_suffix('.')?;
                self.lookup_on(client, &[network.clone()].into(), name)
            })
        })
    }

    /// Resolves `name` on `networks`, preferring the names of the client's own stack.
    fn lookup_on(
        &self,
        client: &Client,
        networks: &BTreeSet<NetworkId>,
        name: &str,
    ) -> Option<Addresses> {
        let name = client.links.get(name).map_or(name, String::as_str);
        if let Some(stack) = &client.stack
            && let Some(found) = self.lookup_in(Some(stack), networks, name)
        {
            return Some(found);
        }

        let found = self.lookup_in(None, networks, name)?;
        let is_lost = self.is_lost(client, name) || self.is_vacant_slot(client, name);
        if client.stack.is_none() && !is_lost {
            return Some(found);
        }

        // Also prefer hostnames and standalone containers on networks not shared with another
        // stack.
        let unshared = networks.iter().filter(|network| !self.is_shared(network, client));
        // A name that the client's stack has lost must not resolve to another stack.
        let fallback = if is_lost { Addresses::default() } else { found };
        Some(self.lookup_in(None, unshared, name).unwrap_or(fallback))
    }

    /// Returns whether the client once had `name` in its stack.
    fn is_lost(&self, client: &Client, name: &str) -> bool {
        let former = if client.stack.is_none() { client.last_stack.as_ref() } else { None };
        let mut zones = client.networks.iter().filter_map(|network| self.by_network.get(network));
        client.removed_names.contains(name)
            || former.is_some_and(|stack| zones.any(|zone| zone.has_short_name(stack, name)))
    }

    /// Returns whether `name`, which the client's stack lacks, is `SERVICE.SLOT` for one of its services.
    fn is_vacant_slot(&self, client: &Client, name: &str) -> bool {
        let Some((stack, (service, slot))) = client.stack.as_ref().zip(name.rsplit_once('.'))
        else {
            return false;
        };
        let mut zones = client.networks.iter().filter_map(|network| self.by_network.get(network));
        slot.parse::<u64>().is_ok() && zones.any(|zone| zone.has_short_name(stack, service))
    }

    /// Returns whether a stack other than the client's uses the network.
    fn is_shared(&self, network: &NetworkId, client: &Client) -> bool {
        let is_other = |stack: &String| Some(stack) != client.stack.as_ref();
        self.by_network.get(network).is_some_and(|zone| zone.by_stack.keys().any(is_other))
    }

    /// Looks `name` up among the short names of `stack`, or among all names.
    fn lookup_in<'a>(
        &self,
        stack: Option<&String>,
        networks: impl IntoIterator<Item = &'a NetworkId>,
        name: &str,
    ) -> Option<Addresses> {
        let mut found: Option<Addresses> = None;
        for network in networks {
            let Some(zone) = self.by_network.get(network) else { continue };
            let names = stack.map_or(Some(&zone.names), |stack| zone.by_stack.get(stack));
            let Some(records) = names.and_then(|names| names.get(name)) else { continue };
            let found = found.get_or_insert_default();
            let network = self.networks.get(network);
            for address in records::addresses(records) {
                found.v4.insert(address);
                found.v6.extend(network.and_then(|network| network.ipv6_for(address)));
            }
        }
        found
    }

    /// Returns the name of `address` on the client's networks, for reverse lookups.
    pub(super) fn name_of(&self, client: IpAddr, address: IpAddr) -> Option<String> {
        self.networks_of(client).find_map(|network| {
            let address = match address {
                IpAddr::V4(address) => address,
                IpAddr::V6(address) => self.networks.get(network)?.ipv4_for(address)?,
            };
            self.by_network.get(network)?.name_of(address, self.domains.get(network))
        })
    }
}

#[cfg(test)]
mod tests;
