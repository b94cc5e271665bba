//! The names that each network has, computed from the desired state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::model::desired::{Desired, Network, NetworkId, Service};

/// Names in lower case and without a final dot.
type Names = BTreeMap<String, BTreeSet<Ipv4Addr>>;

/// All names of the node's networks.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Zones {
    by_network: BTreeMap<NetworkId, Names>,
    /// What the services of a stack call each other. On a network that several stacks share these go before
    /// what others are called, also while nothing answers to them: who asks for its own database is never to
    /// end at another's.
    by_stack: BTreeMap<String, BTreeMap<NetworkId, Names>>,
    reverse: BTreeMap<NetworkId, BTreeMap<Ipv4Addr, String>>,
    clients: BTreeMap<IpAddr, Client>,
    /// Those that have IPv6 addresses.
    dual: BTreeMap<NetworkId, Network>,
    /// The subnets of those with a way out.
    open: Vec<IpNet>,
}

/// A container that asks.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Client {
    container: String,
    /// What its stack has had while it ran, and has no more. It may not know that, and is not to end at another's.
    former: BTreeSet<String>,
    networks: BTreeSet<NetworkId>,
    stack: Option<String>,
    /// Whom to ask for the rest of the world.
    resolvers: Vec<IpAddr>,
    /// What it calls others by, with their names.
    links: BTreeMap<String, String>,
    /// One of its networks has a way out: on others nothing is asked of the world, which would be one.
    has_way_out: bool,
}

/// A name's addresses.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) four: BTreeSet<Ipv4Addr>,
    pub(super) six: BTreeSet<Ipv6Addr>,
}

impl Zones {
    pub(super) fn of(desired: &Desired) -> Self {
        let mut zones = Self::default();
        let dual = desired.networks.iter().filter(|network| network.subnet6.is_some());
        zones.dual = dual.map(|network| (network.id.clone(), network.clone())).collect();
        let open = desired.networks.iter().filter(|network| !network.internal);
        zones.open = open.flat_map(Network::gateways).map(|one| one.trunc()).collect();
        for service in &desired.services {
            for (network, addresses) in endpoints_by_network(service) {
                let names = zones.by_network.entry(network.clone()).or_default();
                let vip = service.vips.get(&network);
                let shared: BTreeSet<Ipv4Addr> = vip.map_or_else(
                    || addresses.iter().map(|(_, a)| *a).collect(),
                    |vip| [*vip].into(),
                );
                names.entry(service.name.to_lowercase()).or_default().extend(&shared);
                let short = short_names(service, &network, &shared, &addresses);
                if let Some(stack) = service.stack() {
                    let of_stack = zones.by_stack.entry(stack.to_owned()).or_default();
                    join(of_stack.entry(network.clone()).or_default(), &short);
                }
                join(names, &short);
                for endpoint in &service.endpoints {
                    let Some(address) = endpoint.addresses.get(&network) else { continue };
                    // As their containers are called on their own nodes.
                    let short = endpoint.task.get(..12).unwrap_or(&endpoint.task);
                    let full = format!("{}.{}.{}", service.name, endpoint.slot, endpoint.task);
                    for name in [&endpoint.task, short, &full.to_lowercase()] {
                        names.entry(name.to_owned()).or_default().insert(*address);
                    }
                }
                let reverse = zones.reverse.entry(network).or_default();
                reverse.extend(vip.map(|vip| (*vip, service.name.clone())));
                join(names, &task_names(&service.name, &addresses));
                for (slot, address) in addresses {
                    reverse.insert(address, format!("{}.{slot}", service.name));
                }
            }
        }
        let services = service_names(desired);
        let stacks: BTreeMap<&str, &str> = desired
            .services
            .iter()
            .filter_map(|service| Some((service.name.as_str(), service.stack()?)))
            .collect();
        for container in desired.containers.iter().chain(&desired.elsewhere) {
            for attachment in &container.attachments {
                let network = &attachment.network;
                let second =
                    zones.dual.get(network).and_then(|dual| dual.second(attachment.address));
                let addresses = [Some(attachment.address.into()), second.map(IpAddr::V6)];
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
                    client.has_way_out |= networks.clone().any(|network| !network.internal);
                    if !client.has_way_out {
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
                    // A task whose host name is its service's is no other answer beside the service.
                    if !services.contains(&(network, name.clone())) {
                        names.entry(name).or_default().insert(attachment.address);
                    }
                }
                let reverse = zones.reverse.entry(network.clone()).or_default();
                let name = container.names.first().unwrap_or(&container.id);
                reverse.entry(attachment.address).or_insert_with(|| name.clone());
            }
        }
        zones
    }

    /// Takes the place of those before, and keeps the names that containers' stacks have lost since.
    pub(super) fn follow(&mut self, before: &Self) {
        let mut lost = BTreeMap::new();
        for (address, client) in &mut self.clients {
            let was = before.clients.get(address).filter(|was| was.container == client.container);
            let Some(was) = was else { continue };
            client.former.clone_from(&was.former);
            let Some(stack) = &was.stack else { continue };
            let now = client.stack.as_ref().and_then(|stack| self.by_stack.get(stack));
            let lost = lost.entry((stack, now.is_some()));
            let lost = lost.or_insert_with(|| without(before.by_stack.get(stack), now));
            let seen = lost.iter().filter(|(network, _)| was.networks.contains(*network));
            client.former.extend(seen.map(|(_, name)| (*name).clone()));
        }
    }

    fn client(&self, client: IpAddr) -> Option<&Client> {
        self.clients.get(&client.to_canonical())
    }

    fn networks_of(&self, client: IpAddr) -> impl Iterator<Item = &NetworkId> {
        self.client(client).into_iter().flat_map(|client| &client.networks)
    }

    /// Whether the client may ask for names of the rest of the world.
    pub(super) fn has_way_out(&self, client: IpAddr) -> bool {
        match self.client(client) {
            Some(client) => client.has_way_out,
            // It comes or goes, and its network may have gone before its last questions.
            None => self.open.iter().any(|subnet| subnet.contains(&client.to_canonical())),
        }
    }

    /// Whom the client wants to be asked for the rest of the world; none: the host's resolvers.
    pub(super) fn resolvers(&self, client: IpAddr) -> &[IpAddr] {
        self.client(client).map(|client| client.resolvers.as_slice()).unwrap_or_default()
    }

    /// The addresses of a name as a client sees it; none for a name that its networks don't have.
    pub(super) fn lookup(&self, client: IpAddr, name: &str) -> Option<Found> {
        let client = self.client(client)?;
        let name = client.links.get(name).map_or(name, String::as_str);
        let own = client.stack.as_ref().and_then(|stack| self.by_stack.get(stack));
        let own = own.and_then(|names| self.lookup_in(names, &client.networks, name));
        own.or_else(|| {
            let found = self.lookup_in(&self.by_network, &client.networks, name)?;
            let is_lost = client.former.contains(name);
            if client.stack.is_none() && !is_lost {
                return Some(found);
            }
            // A host name or a single container where no other stack is goes first too.
            let own = client.networks.iter().filter(|network| !self.is_shared(network, client));
            let others = if is_lost { Found::default() } else { found };
            Some(self.lookup_in(&self.by_network, own, name).unwrap_or(others))
        })
    }

    /// Whether another stack than the client's is on the network.
    fn is_shared(&self, network: &NetworkId, client: &Client) -> bool {
        let mut others =
            self.by_stack.iter().filter(|(stack, _)| Some(*stack) != client.stack.as_ref());
        others.any(|(_, networks)| networks.contains_key(network))
    }

    fn lookup_in<'a>(
        &self,
        by_network: &BTreeMap<NetworkId, Names>,
        networks: impl IntoIterator<Item = &'a NetworkId>,
        name: &str,
    ) -> Option<Found> {
        let mut found: Option<Found> = None;
        for network in networks {
            let names = by_network.get(network);
            let Some(addresses) = names.and_then(|names| names.get(name)) else { continue };
            let found = found.get_or_insert_default();
            found.four.extend(addresses);
            if let Some(dual) = self.dual.get(network) {
                found.six.extend(addresses.iter().filter_map(|address| dual.second(*address)));
            }
        }
        found
    }

    /// The name of an address as a client sees it.
    pub(super) fn name_of(&self, client: IpAddr, address: IpAddr) -> Option<&str> {
        let mut names = self.networks_of(client).filter_map(|network| {
            let address = match address {
                IpAddr::V4(address) => address,
                IpAddr::V6(address) => self.dual.get(network)?.first(address)?,
            };
            self.reverse.get(network)?.get(&address)
        });
        names.next().map(String::as_str)
    }
}

/// A stack's names that it has no more, each with its network.
fn without<'a>(
    before: Option<&'a BTreeMap<NetworkId, Names>>,
    now: Option<&BTreeMap<NetworkId, Names>>,
) -> Vec<(&'a NetworkId, &'a String)> {
    let all = before.into_iter().flatten();
    let all = all.flat_map(|(network, names)| names.keys().map(move |name| (network, name)));
    let has = |network, name| {
        now.and_then(|now| now.get(network)).is_some_and(|names: &Names| names.contains_key(name))
    };
    all.filter(|(network, name)| !has(*network, *name)).collect()
}

/// What a service is called on a network by those of its stack.
fn short_names(
    service: &Service,
    network: &NetworkId,
    shared: &BTreeSet<Ipv4Addr>,
    addresses: &[(u64, Ipv4Addr)],
) -> Names {
    let mut names = task_names(&service.short_name, addresses);
    let aliases = service.aliases.get(network).into_iter().flatten();
    for name in aliases.chain([&service.short_name]) {
        names.entry(name.to_lowercase()).or_default().extend(shared);
    }
    names
}

/// `tasks.NAME` for all tasks of a service, `NAME.SLOT` for each.
fn task_names(name: &str, addresses: &[(u64, Ipv4Addr)]) -> Names {
    let name = name.to_lowercase();
    let mut names = Names::new();
    let tasks = names.entry(format!("tasks.{name}")).or_default();
    tasks.extend(addresses.iter().map(|(_, address)| *address));
    for (slot, address) in addresses {
        names.entry(format!("{name}.{slot}")).or_default().insert(*address);
    }
    names
}

fn join(names: &mut Names, further: &Names) {
    for (name, addresses) in further {
        names.entry(name.clone()).or_default().extend(addresses);
    }
}

/// What the cluster's services are called on each of their networks.
fn service_names(desired: &Desired) -> BTreeSet<(&NetworkId, String)> {
    let mut all = BTreeSet::new();
    for service in &desired.services {
        // Those that single containers have for their ports are not attached as services are.
        for network in service.vips.keys().chain(service.aliases.keys()) {
            let aliases = service.aliases.get(network).into_iter().flatten();
            for name in [&service.name, &service.short_name].into_iter().chain(aliases) {
                all.insert((network, name.to_lowercase()));
            }
        }
    }
    all
}

/// Slots and addresses on each network of the service, those without a task included.
fn endpoints_by_network(service: &Service) -> BTreeMap<NetworkId, Vec<(u64, Ipv4Addr)>> {
    let mut found: BTreeMap<NetworkId, Vec<(u64, Ipv4Addr)>> = BTreeMap::new();
    for network in service.vips.keys().chain(service.aliases.keys()) {
        found.entry(network.clone()).or_default();
    }
    for endpoint in &service.endpoints {
        for (network, address) in &endpoint.addresses {
            found.entry(network.clone()).or_default().push((endpoint.slot, *address));
        }
    }
    found
}
