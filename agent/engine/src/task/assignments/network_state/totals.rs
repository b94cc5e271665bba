//! The collections to which many services and standalone containers contribute.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use shoal_network::{CountedSet, NetworkId, OrdMap, set_entry};
use shoal_proto::v1::NetworkAttachment;

use crate::task::assignments::desired_network::address;

/// The unit of recomputation, by ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Service(String),
    Container(String),
}

/// A candidate for the route to a container address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    pub(super) address: Ipv4Addr,
    /// The highest priority wins if several containers list the address.
    pub(super) priority: i32,
    pub(super) node: Ipv4Addr,
}

/// The share of one [`Source`] in the [`Totals`].
#[derive(Debug, Default, PartialEq)]
pub(super) struct Contribution {
    /// The networks that the source refers to, whether or not this node knows them.
    pub(super) networks: BTreeSet<NetworkId>,
    pub(super) allocated: Vec<Ipv4Addr>,
    pub(super) routes: BTreeSet<Route>,
    pub(super) http_backends: Vec<SocketAddrV4>,
    pub(super) superseded: Vec<String>,
}

impl Contribution {
    /// Adds the networks and addresses of a container.
    pub(super) fn add_attachments(&mut self, attachments: &[NetworkAttachment]) {
        self.networks.extend(attachments.iter().map(|attachment| attachment.network_id.clone()));
        self.allocated
            .extend(attachments.iter().filter_map(|attachment| address(&attachment.address)));
    }
}

/// The union of all contributions.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Totals {
    contributions: BTreeMap<Source, Contribution>,
    network_users: BTreeSet<(NetworkId, Source)>,
    route_candidates: CountedSet<Route>,
    /// Node address by container address.
    pub(super) routes: OrdMap<Ipv4Addr, Ipv4Addr>,
    pub(super) allocated: CountedSet<Ipv4Addr>,
    pub(super) http_backends: CountedSet<SocketAddrV4>,
    /// IDs of the tasks whose stable address currently belongs to another task.
    pub(super) superseded: CountedSet<String>,
}

impl Totals {
    pub(super) fn sources(&self) -> impl Iterator<Item = &Source> {
        self.contributions.keys()
    }

    /// Returns the sources that refer to a network.
    pub(super) fn users_of(&self, network: &str) -> impl Iterator<Item = &Source> {
        let from = self.network_users.range((network.to_owned(), Source::Service(String::new()))..);
        from.take_while(move |(id, _)| id == network).map(|(_, source)| source)
    }

    /// Replaces or removes the contribution of `source`.
    pub(super) fn replace(&mut self, source: Source, new: Option<Contribution>) {
        let old = self.contributions.remove(&source).unwrap_or_default();
        let exists = new.is_some();
        let new = new.unwrap_or_default();

        for network in old.networks.difference(&new.networks) {
            self.network_users.remove(&(network.clone(), source.clone()));
        }
        for network in new.networks.difference(&old.networks) {
            self.network_users.insert((network.clone(), source.clone()));
        }
        // Additions come first, so that a route stays in place if only its priority changes.
        new.routes.difference(&old.routes).for_each(|route| self.count_route(*route, true));
        old.routes.difference(&new.routes).for_each(|route| self.count_route(*route, false));

        self.allocated.replace(old.allocated, new.allocated.iter().copied());
        self.http_backends.replace(old.http_backends, new.http_backends.iter().copied());
        self.superseded.replace(old.superseded, new.superseded.iter().cloned());
        if exists {
            self.contributions.insert(source, new);
        }
    }

    /// Adds or removes a candidate, and routes its address to the best candidate that remains.
    fn count_route(&mut self, route: Route, is_added: bool) {
        self.route_candidates.count(route, is_added);
        // No candidate for this address sorts after `limit`.
        let limit = Route { priority: i32::MAX, node: Ipv4Addr::BROADCAST, ..route };
        let best =
            self.route_candidates.get_prev(&limit).filter(|best| best.address == route.address);
        set_entry(&mut self.routes, &route.address, best.map(|best| best.node));
    }
}
