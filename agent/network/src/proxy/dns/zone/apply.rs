//! Applies the agent's updates to the zones in the proxy process.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use super::records::Editor;
use super::update::{Sources, ZoneUpdate};
use super::{Client, Zones};
use crate::model::desired::{Container, Network, NetworkId};
use crate::model::lan::DNS_NETWORK;

/// The short names that each stack has lost, with their networks.
type LostNames = BTreeMap<String, Vec<(NetworkId, String)>>;

impl Zones {
    /// Computes all zones from scratch.
    #[cfg(test)]
    pub(crate) fn from_desired(desired: &crate::model::desired::Desired) -> Self {
        Self::default().replacement(ZoneUpdate::between(&Default::default(), desired))
    }

    /// Applies the changes since the previous update.
    pub(crate) fn apply(&mut self, ZoneUpdate { networks, removed, added }: ZoneUpdate) {
        // Add first, so that a name disappears only if the new state lacks it.
        self.edit_records(&added, true);
        let lost = self.edit_records(&removed, false);

        let are_clients_stale =
            networks.is_some() || !removed.containers.is_empty() || !added.containers.is_empty();
        if let Some(networks) = networks {
            self.set_networks(networks);
        }
        for container in &removed.containers {
            if let Some(index) = self.containers.iter().position(|other| other == container) {
                self.containers.remove(index);
            }
        }

        self.containers.extend(added.containers);
        if are_clients_stale {
            self.containers.sort_by(|left, right| left.id.cmp(&right.id));
            let clients =
                self.containers.iter().flat_map(|container| self.clients_of(container)).collect();
            let before = std::mem::replace(&mut self.clients, clients);
            self.inherit_history(before);
        }
        self.update_stacks(&lost);
    }

    /// Returns the zones that a `complete` update describes. Running containers keep their removed
    /// names.
    pub(crate) fn replacement(&self, complete: ZoneUpdate) -> Self {
        let mut zones = Self::default();
        let mut lost = LostNames::new();
        zones.apply(complete);

        for (network, before) in &self.by_network {
            let now = zones.by_network.get(network);
            for (stack, names) in &before.by_stack {
                let gone = names
                    .keys()
                    .filter(|name| !now.is_some_and(|now| now.has_short_name(stack, name)));
                let gone = gone.map(|name| (network.clone(), name.clone()));
                lost.entry(stack.clone()).or_default().extend(gone);
            }
        }

        zones.clients.values_mut().for_each(|client| client.last_stack = None);
        zones.inherit_history(self.clients.clone());
        zones.update_stacks(&lost);
        zones
    }

    /// Adds or removes the records of `sources`, and returns the short names that have disappeared.
    fn edit_records(&mut self, sources: &Sources, is_added: bool) -> LostNames {
        let mut lost = LostNames::new();
        for (service, tasks) in &sources.services {
            if let Some(stack) = &service.stack {
                self.stacks.count(service.name.clone(), stack.clone(), is_added);
            }
            for (network, member) in &service.networks {
                let names = self.edit_zone(network, is_added, |editor| {
                    editor.service(service, member);
                    let ready = tasks.ready.iter().map(|task| (task, true));
                    for (task, is_ready) in
                        ready.chain(tasks.unready.iter().map(|task| (task, false)))
                    {
                        if let Some(address) = task.addresses.get(network) {
                            editor.task((service, member), task, *address, is_ready);
                        }
                    }
                });
                if let Some(stack) = &service.stack {
                    let names = names.into_iter().map(|name| (network.clone(), name));
                    lost.entry(stack.clone()).or_default().extend(names);
                }
            }
        }

        for container in sources.containers.iter().chain(&sources.remote_containers) {
            // The DNS network only identifies clients. Its members do not share names.
            for attachment in
                container.attachments.iter().filter(|attachment| attachment.network != DNS_NETWORK)
            {
                self.edit_zone(&attachment.network, is_added, |editor| {
                    editor.container(container, attachment)
                });
            }
        }
        lost
    }

    /// Edits a network's zone and returns [`Editor::lost`].
    fn edit_zone(
        &mut self,
        network: &str,
        is_added: bool,
        edit: impl FnOnce(&mut Editor<'_>),
    ) -> Vec<String> {
        let zone = self.by_network.entry(network.to_owned()).or_default();
        let mut editor = Editor { zone, is_added, lost: Vec::new() };
        edit(&mut editor);
        let Editor { zone, lost, .. } = editor;
        if zone.names.is_empty() {
            self.by_network.remove(network);
        }
        lost
    }

    fn set_networks(&mut self, networks: Vec<Network>) {
        let external = networks.iter().filter(|network| !network.internal);
        self.external_subnets =
            external.flat_map(Network::gateways).map(|gateway| gateway.trunc()).collect();
        self.domains = networks
            .iter()
            .map(|network| (network.id.clone(), network.name.to_lowercase()))
            .collect();
        self.networks = networks.into_iter().map(|network| (network.id.clone(), network)).collect();
    }

    /// Returns a client without a stack for each address of a container.
    fn clients_of(&self, container: &Container) -> Vec<(IpAddr, Client)> {
        let Container { attachments, links, dns, .. } = container;
        let networks =
            || attachments.iter().filter_map(|attachment| self.networks.get(&attachment.network));
        let has_external_access = networks().any(|network| !network.internal);
        let is_local = |ip: &Ipv4Addr| networks().any(|network| network.subnet.contains(ip));
        let is_allowed = |server: &IpAddr| {
            has_external_access || matches!(server, IpAddr::V4(ip) if is_local(ip))
        };

        let client = || Client {
            container: container.id.clone(),
            service: container.service.clone(),
            acts_for: container.stack.clone(),
            networks: attachments.iter().map(|attachment| attachment.network.clone()).collect(),
            resolvers: dns.iter().copied().filter(is_allowed).collect(),
            links: links
                .iter()
                .map(|(alias, target)| (alias.to_lowercase(), target.to_lowercase()))
                .collect(),
            has_external_access,
            ..Client::default()
        };

        let addresses = attachments.iter().flat_map(|attachment| {
            let ipv6 = self
                .networks
                .get(&attachment.network)
                .and_then(|network| network.ipv6_for(attachment.address));
            [Some(IpAddr::V4(attachment.address)), ipv6.map(IpAddr::V6)]
        });
        addresses.flatten().map(|address| (address, client())).collect()
    }

    /// Carries over the removed names and the last stack of each container that is still running.
    fn inherit_history(&mut self, before: BTreeMap<IpAddr, Client>) {
        for (address, old) in before {
            if let Some(new) = self.clients.get_mut(&address)
                && new.container == old.container
            {
                new.removed_names = old.removed_names;
                new.last_stack = old.last_stack;
            }
        }
    }

    /// Records the names that each client's stack has lost, and looks up its current stack.
    fn update_stacks(&mut self, lost: &LostNames) {
        for client in self.clients.values_mut() {
            let names = client.last_stack.iter().filter_map(|stack| lost.get(stack)).flatten();
            let seen = names.filter(|(network, _)| client.networks.contains(network));
            client.removed_names.extend(seen.map(|(_, name)| name.clone()));
            let of_service = self.stacks.get(&client.service).and_then(|all| all.first());
            client.stack = of_service.or(client.acts_for.as_ref()).cloned();
            if client.stack.is_some() {
                client.last_stack.clone_from(&client.stack);
            }
        }
    }
}
