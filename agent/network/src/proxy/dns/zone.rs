//! Per-network DNS records, computed from the desired state.

mod task_records;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::model::desired::{Desired, Network, NetworkId, Service};
use crate::model::lan::DNS_NETWORK;

/// Addresses by name. Names are lowercase and have no trailing dot.
type Records = BTreeMap<String, BTreeSet<Ipv4Addr>>;

/// DNS records for all of the node's networks.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Zones {
    by_network: BTreeMap<NetworkId, Records>,
    /// Short service names by stack. On a shared network they take precedence over other stacks'
    /// names, even if they have no addresses, so that a container never reaches another stack's
    /// database by mistake.
    by_stack: BTreeMap<String, BTreeMap<NetworkId, Records>>,
    reverse: BTreeMap<NetworkId, BTreeMap<Ipv4Addr, String>>,
    clients: BTreeMap<IpAddr, Client>,
    /// Lowercase network names, which can be appended to any name on the network.
    domains: BTreeMap<NetworkId, String>,
    /// Networks that have an IPv6 subnet.
    dual: BTreeMap<NetworkId, Network>,
    /// Subnets of the networks with external connectivity.
    external_subnets: Vec<IpNet>,
}

/// Name resolution settings of one container.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Client {
    container: String,
    /// Names removed from the container's stack while it was running. It may still use them, so
    /// they must not resolve to another stack.
    removed_names: BTreeSet<String>,
    networks: BTreeSet<NetworkId>,
    stack: Option<String>,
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
    pub(super) fn from_desired(desired: &Desired) -> Self {
        let mut zones = Self::default();
        let dual = desired.networks.iter().filter(|network| network.subnet6.is_some());
        zones.dual = dual.map(|network| (network.id.clone(), network.clone())).collect();
        let open = desired.networks.iter().filter(|network| !network.internal);
        zones.external_subnets = open.flat_map(Network::gateways).map(|one| one.trunc()).collect();
        zones.domains =
            desired.networks.iter().map(|one| (one.id.clone(), one.name.to_lowercase())).collect();
        let services = service_names(desired);
        for service in &desired.services {
            for (network, addresses) in endpoints_by_network(service) {
                let names = zones.by_network.entry(network.clone()).or_default();
                let vip = service.vips.get(&network);
                let shared: BTreeSet<Ipv4Addr> = service
                    .container_addresses
                    .get(&network)
                    .or(vip)
                    .map_or_else(|| addresses.iter().copied().collect(), |vip| [*vip].into());
                names.entry(service.name.to_lowercase()).or_default().extend(&shared);
                let mut short = short_names(service, &network, &shared, &addresses);
                merge(&mut short, &task_records::slot_names(service, &network));
                if let Some(stack) = service.stack() {
                    let of_stack = zones.by_stack.entry(stack.to_owned()).or_default();
                    merge(of_stack.entry(network.clone()).or_default(), &short);
                }
                merge(names, &short);
                merge(names, &task_names(&service.name, &addresses));
                let mut own = task_records::container_names(service, &network);
                // A hostname equal to a service name must not add to that service's records.
                own.retain(|name, _| !services.contains(&(&network, name.clone())));
                merge(names, &own);
                let reverse = zones.reverse.entry(network.clone()).or_default();
                reverse.extend(vip.map(|vip| (*vip, service.name.clone())));
                reverse.extend(task_records::reverse(
                    service,
                    &network,
                    zones.domains.get(&network),
                ));
            }
        }

        let stacks: BTreeMap<&str, &str> = desired
            .services
            .iter()
            .filter_map(|service| Some((service.name.as_str(), service.stack()?)))
            .collect();
        for container in desired.containers.iter().chain(&desired.remote_containers) {
            for attachment in &container.attachments {
                let network = &attachment.network;
                let ipv6 =
                    zones.dual.get(network).and_then(|dual| dual.ipv6_for(attachment.address));
                let addresses = [Some(attachment.address.into()), ipv6.map(IpAddr::V6)];
                for address in addresses.into_iter().flatten() {
                    let client = zones.clients.entry(address).or_default();
                    client.networks.extend(container.attachments.iter().map(|a| a.network.clone()));
                    client.container.clone_from(&container.id);
                    client.resolvers.clone_from(&container.dns);
                    let stack = stacks.get(container.service.as_str());
                    client.stack = stack.map(|stack| (*stack).to_owned());
                    let links = container.links.iter();
                    let links = links.map(|(own, name)| (own.to_lowercase(), name.to_lowercase()));
                    client.links = links.collect();
                    let networks = container.attachments.iter().filter_map(|one| {
                        desired.networks.iter().find(|network| network.id == one.network)
                    });
                    client.has_external_access |= networks.clone().any(|network| !network.internal);
                    if !client.has_external_access {
                        let is_inside = |server: &IpAddr| match server {
                            IpAddr::V4(server) => {
                                networks.clone().any(|one| one.subnet.contains(server))
                            }
                            IpAddr::V6(_) => false,
                        };
                        client.resolvers.retain(is_inside);
                    }
                }
                let names = zones.by_network.entry(network.clone()).or_default();
                let own = container.names.iter().chain([&container.id]);
                for name in own.chain(&attachment.aliases).map(|name| name.to_lowercase()) {
                    // A hostname equal to a service name must not add to that service's records.
                    if !services.contains(&(network, name.clone())) {
                        names.entry(name).or_default().insert(attachment.address);
                    }
                }
                let reverse = zones.reverse.entry(network.clone()).or_default();
                let name = container.names.first().unwrap_or(&container.id);
                reverse.entry(attachment.address).or_insert_with(|| name.clone());
            }
        }
        // The DNS network only identifies clients. Its members do not share names.
        zones.by_network.remove(DNS_NETWORK);
        zones.reverse.remove(DNS_NETWORK);
        zones
    }

    /// Carries over each container's removed names from `before`, and adds the names that its stack
    /// has lost since.
    pub(super) fn inherit_removed_names(&mut self, before: &Self) {
        let mut lost = BTreeMap::new();
        for (address, client) in &mut self.clients {
            let previous = before
                .clients
                .get(address)
                .filter(|previous| previous.container == client.container);
            let Some(previous) = previous else { continue };
            client.removed_names.clone_from(&previous.removed_names);
            let Some(stack) = &previous.stack else { continue };
            let now = client.stack.as_ref().and_then(|stack| self.by_stack.get(stack));
            let lost = lost.entry((stack, now.is_some()));
            let lost = lost.or_insert_with(|| removed_names(before.by_stack.get(stack), now));
            let seen = lost.iter().filter(|(network, _)| previous.networks.contains(*network));
            client.removed_names.extend(seen.map(|(_, name)| (*name).clone()));
        }
    }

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

    fn lookup_on(
        &self,
        client: &Client,
        networks: &BTreeSet<NetworkId>,
        name: &str,
    ) -> Option<Addresses> {
        let name = client.links.get(name).map_or(name, String::as_str);
        let own = client.stack.as_ref().and_then(|stack| self.by_stack.get(stack));
        let own = own.and_then(|names| self.lookup_in(names, networks, name));
        own.or_else(|| {
            let found = self.lookup_in(&self.by_network, networks, name)?;
            let is_lost = client.removed_names.contains(name);
            if client.stack.is_none() && !is_lost {
                return Some(found);
            }
            // Also prefer hostnames and standalone containers on networks not shared with another
            // stack.
            let own = networks.iter().filter(|network| !self.is_shared(network, client));
            let others = if is_lost { Addresses::default() } else { found };
            Some(self.lookup_in(&self.by_network, own, name).unwrap_or(others))
        })
    }

    /// Returns whether a stack other than the client's uses the network.
    fn is_shared(&self, network: &NetworkId, client: &Client) -> bool {
        let mut others =
            self.by_stack.iter().filter(|(stack, _)| Some(*stack) != client.stack.as_ref());
        others.any(|(_, networks)| networks.contains_key(network))
    }

    fn lookup_in<'a>(
        &self,
        by_network: &BTreeMap<NetworkId, Records>,
        networks: impl IntoIterator<Item = &'a NetworkId>,
        name: &str,
    ) -> Option<Addresses> {
        let mut found: Option<Addresses> = None;
        for network in networks {
            let names = by_network.get(network);
            let Some(addresses) = names.and_then(|names| names.get(name)) else { continue };
            let found = found.get_or_insert_default();
            found.v4.extend(addresses);
            if let Some(dual) = self.dual.get(network) {
                found.v6.extend(addresses.iter().filter_map(|address| dual.ipv6_for(*address)));
            }
        }
        found
    }

    /// Returns the name of `address` on the client's networks, for reverse lookups.
    pub(super) fn name_of(&self, client: IpAddr, address: IpAddr) -> Option<&str> {
        let mut names = self.networks_of(client).filter_map(|network| {
            let address = match address {
                IpAddr::V4(address) => address,
                IpAddr::V6(address) => self.dual.get(network)?.ipv4_for(address)?,
            };
            self.reverse.get(network)?.get(&address)
        });
        names.next().map(String::as_str)
    }
}

/// Returns the (network, name) pairs that are in `before` but not in `now`.
fn removed_names<'a>(
    before: Option<&'a BTreeMap<NetworkId, Records>>,
    now: Option<&BTreeMap<NetworkId, Records>>,
) -> Vec<(&'a NetworkId, &'a String)> {
    let all = before.into_iter().flatten();
    let all = all.flat_map(|(network, names)| names.keys().map(move |name| (network, name)));
    let has = |network, name| {
        now.and_then(|now| now.get(network)).is_some_and(|names: &Records| names.contains_key(name))
    };
    all.filter(|(network, name)| !has(*network, *name)).collect()
}

/// Returns the records for a service's short name, aliases and tasks on one network.
fn short_names(
    service: &Service,
    network: &NetworkId,
    shared: &BTreeSet<Ipv4Addr>,
    addresses: &[Ipv4Addr],
) -> Records {
    let mut names = task_names(&service.short_name, addresses);
    let aliases = service.aliases.get(network).into_iter().flatten();
    for name in aliases.chain([&service.short_name]) {
        names.entry(name.to_lowercase()).or_default().extend(shared);
    }
    names
}

/// Returns the record `tasks.NAME` for the endpoints of a service.
fn task_names(name: &str, addresses: &[Ipv4Addr]) -> Records {
    [(format!("tasks.{}", name.to_lowercase()), addresses.iter().copied().collect())].into()
}

fn merge(names: &mut Records, extra: &Records) {
    for (name, addresses) in extra {
        names.entry(name.clone()).or_default().extend(addresses);
    }
}

/// Returns all service names and aliases, each with its network.
fn service_names(desired: &Desired) -> BTreeSet<(&NetworkId, String)> {
    let mut all = BTreeSet::new();
    for service in &desired.services {
        // This skips the pseudo-services that publish standalone containers' ports, which have no
        // VIPs or aliases.
        for network in service.vips.keys().chain(service.aliases.keys()) {
            let aliases = service.aliases.get(network).into_iter().flatten();
            for name in [&service.name, &service.short_name].into_iter().chain(aliases) {
                all.insert((network, name.to_lowercase()));
            }
        }
    }
    all
}

/// Returns the addresses of a service's endpoints by network, including networks without any.
fn endpoints_by_network(service: &Service) -> BTreeMap<NetworkId, Vec<Ipv4Addr>> {
    let mut found: BTreeMap<NetworkId, Vec<Ipv4Addr>> = BTreeMap::new();
    for network in service.vips.keys().chain(service.aliases.keys()) {
        found.entry(network.clone()).or_default();
    }
    for endpoint in &service.endpoints {
        for (network, address) in &endpoint.addresses {
            found.entry(network.clone()).or_default().push(*address);
        }
    }
    found
}
